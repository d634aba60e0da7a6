package main

import (
	"context"
	"net/url"
	"strings"

	"github.com/microsoft/durabletask-go/client"
	"github.com/microsoft/durabletask-go/task"
	"google.golang.org/grpc/metadata"
)

// registry remembers the registered names, because the registry of the SDK does not tell them.
type registry struct {
	tasks          *task.TaskRegistry
	orchestrations []string
	activities     []string
}

func newRegistry() *registry {
	return &registry{tasks: task.NewTaskRegistry()}
}

func (r *registry) AddOrchestratorN(name string, code task.Orchestrator) error {
	r.orchestrations = append(r.orchestrations, encode(name))
	return r.tasks.AddOrchestratorN(name, code)
}

func (r *registry) AddActivityN(name string, code task.Activity) error {
	r.activities = append(r.activities, encode(name))
	return r.tasks.AddActivityN(name, code)
}

// startWorker states the registered names, so that the server leaves all other work to other workers.
func (r *registry) startWorker(ctx context.Context, hub *client.TaskHubGrpcClient) error {
	names := "orchestrations=" + strings.Join(r.orchestrations, ",") + "; activities=" + strings.Join(r.activities, ",")
	return hub.StartWorkItemListener(metadata.AppendToOutgoingContext(ctx, "durahub-names", names), r.tasks)
}

func encode(name string) string {
	return strings.ReplaceAll(url.QueryEscape(name), "+", "%20")
}
