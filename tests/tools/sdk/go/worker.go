// The worker of tests/tools/workers/faults.rs: `programs --worker ENDPOINT [TOKEN_FILE]`.

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/microsoft/durabletask-go/backend"
	"github.com/microsoft/durabletask-go/client"
	"github.com/microsoft/durabletask-go/task"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// A tokenFile gives each call the current token.
type tokenFile string

func (file tokenFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := os.ReadFile(string(file))
	return map[string]string{"authorization": "Bearer " + string(token)}, err
}

func (tokenFile) RequireTransportSecurity() bool {
	return false
}

func hasSignal(what string) bool {
	_, err := os.Stat(filepath.Join(os.Getenv("SIGNALS"), what))
	return err == nil
}

func workerTasks() *task.TaskRegistry {
	registry := task.NewTaskRegistry()
	check(registry.AddActivityN("step", func(ctx task.ActivityContext) (any, error) {
		fmt.Println("run " + input[string](ctx))
		time.Sleep(200 * time.Millisecond)
		return hasSignal("load"), nil
	}))
	check(registry.AddActivityN("export", func(task.ActivityContext) (any, error) {
		fmt.Println("run export")
		for !hasSignal("export") {
			time.Sleep(50 * time.Millisecond)
		}
		return nil, nil
	}))
	check(registry.AddOrchestratorN("load", func(ctx *task.OrchestrationContext) (any, error) {
		for number := 0; ; number++ {
			name := fmt.Sprintf("%s/%d", ctx.ID, number)
			if result(ctx.CallActivity("step", task.WithActivityInput(name))) == true {
				return nil, nil
			}
		}
	}))
	check(registry.AddOrchestratorN("report", func(ctx *task.OrchestrationContext) (any, error) {
		return nil, ctx.CallActivity("export").Await(nil)
	}))
	check(registry.AddOrchestratorN("retried", func(ctx *task.OrchestrationContext) (any, error) {
		policy := &task.RetryPolicy{MaxAttempts: 2, InitialRetryInterval: 10 * time.Millisecond}
		return fmt.Sprint(ctx.CallActivity("export", task.WithActivityRetryPolicy(policy)).Await(nil)), nil
	}))
	addSaga(registry)
	addPayout(registry)
	return registry
}

// runWorker stops the worker when the standard input closes. The process and its connection live on.
func runWorker(endpoint string, tokenFiles []string) {
	options := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	for _, file := range tokenFiles {
		options = append(options, grpc.WithPerRPCCredentials(tokenFile(file)))
	}
	hub := client.NewTaskHubGrpcClient(must(grpc.Dial(endpoint, options...)), backend.DefaultLogger())
	ctx, stop := context.WithCancel(context.Background())
	check(hub.StartWorkItemListener(ctx, workerTasks()))
	fmt.Println("started")
	must(io.ReadAll(os.Stdin))
	stop()
	time.Sleep(10 * time.Minute)
}
