// Helpers for the SDK programs: a task hub, delayed completions, and checks. A failed check panics.

package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/microsoft/durabletask-go/api"
	"github.com/microsoft/durabletask-go/backend"
	"github.com/microsoft/durabletask-go/client"
	"github.com/microsoft/durabletask-go/task"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// This is enough for a debug build on a busy machine. A successful test never waits this long.
const patience = 60 * time.Second

// A taskHub is one task hub of the server under test.
type taskHub struct {
	endpoint, name string
	// The context carries the header `taskhub`, because the SDK has no option for it (R1.8).
	ctx    context.Context
	client *client.TaskHubGrpcClient
	delays sync.Map
}

func newTaskHub(endpoint, name string) *taskHub {
	hub := &taskHub{endpoint: endpoint, name: name}
	hub.ctx = metadata.AppendToOutgoingContext(context.Background(), "taskhub", name)
	hub.client = hub.connect()
	return hub
}

func (hub *taskHub) connect() *client.TaskHubGrpcClient {
	connection := must(grpc.Dial(hub.endpoint,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(hub.intercept)))
	return client.NewTaskHubGrpcClient(connection, backend.DefaultLogger())
}

// startWorker starts a worker with its own connection, all orchestrators, and the activity `step`.
func (hub *taskHub) startWorker(step func(number int) (any, error)) {
	registry := task.NewTaskRegistry()
	for name, orchestrator := range orchestrators {
		check(registry.AddOrchestratorN(name, orchestrator))
	}
	check(registry.AddActivityN("step", func(ctx task.ActivityContext) (any, error) {
		return step(input[int](ctx))
	}))
	check(hub.connect().StartWorkItemListener(hub.ctx, registry))
}

func (hub *taskHub) start(orchestrator string, input any) api.InstanceID {
	return must(hub.client.ScheduleNewOrchestration(hub.ctx, orchestrator, api.WithInput(input)))
}

// answer raises the event `answer`.
func (hub *taskHub) answer(instance api.InstanceID, payload string) {
	check(hub.client.RaiseEvent(hub.ctx, instance, "answer", api.WithEventPayload(payload)))
}

func (hub *taskHub) waitForStatus(instance api.InstanceID, status api.OrchestrationStatus) {
	until(fmt.Sprintf("%v is %v", instance, status), func() bool {
		return must(hub.client.FetchOrchestrationMetadata(hub.ctx, instance)).RuntimeStatus == status
	})
}

// finish waits for the end of an instance, and checks its status.
func (hub *taskHub) finish(instance api.InstanceID, status api.OrchestrationStatus) *api.OrchestrationMetadata {
	ctx, cancel := context.WithTimeout(hub.ctx, patience)
	defer cancel()
	state := must(hub.client.WaitForOrchestrationCompletion(ctx, instance))
	equal(state.RuntimeStatus, status, fmt.Sprintf("status of %+v", state))
	return state
}

// output waits until an instance has completed, and returns its output as JSON.
func (hub *taskHub) output(instance api.InstanceID) string {
	return hub.finish(instance, api.RUNTIME_STATUS_COMPLETED).SerializedOutput
}

// A delayedCompletion stays in the worker until the program sends it.
type delayedCompletion struct {
	text                 string
	held, released, sent atomic.Bool
}

// delay holds back the first completion whose activity result or custom status is this text.
func (hub *taskHub) delay(text string) *delayedCompletion {
	completion := &delayedCompletion{text: text}
	hub.delays.Store(text, completion)
	return completion
}

func (completion *delayedCompletion) waitUntilHeld() {
	until("the worker has the completion "+completion.text, completion.held.Load)
}

// send returns when the server has answered the completion.
func (completion *delayedCompletion) send() {
	completion.released.Store(true)
	until("the server answers the completion "+completion.text, completion.sent.Load)
}

func (hub *taskHub) intercept(ctx context.Context, method string, request, reply any,
	connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	found, isDelayed := hub.delays.LoadAndDelete(completionText(request))
	if !isDelayed {
		return invoke(ctx, method, request, reply, connection, options...)
	}
	completion := found.(*delayedCompletion)
	completion.held.Store(true)
	until("the program sends the completion "+completion.text, completion.released.Load)
	// The server answers a late completion with OK, too (R3.55).
	check(invoke(ctx, method, request, reply, connection, options...))
	completion.sent.Store(true)
	return nil
}

// completionText uses interfaces, because the SDK does not export its message types.
func completionText(request any) string {
	type text = *wrapperspb.StringValue
	switch completion := request.(type) {
	case interface{ GetResult() text }:
		return completion.GetResult().GetValue()
	case interface{ GetCustomStatus() text }:
		return completion.GetCustomStatus().GetValue()
	}
	return ""
}

func input[T any](ctx interface{ GetInput(any) error }) (value T) {
	check(ctx.GetInput(&value))
	return value
}

// result waits for a task that must succeed.
func result(pending task.Task) (value any) {
	check(pending.Await(&value))
	return value
}

func until(what string, condition func() bool) {
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			panic("did not happen in time: " + what)
		}
	}
}

func equal[T comparable](actual, expected T, what string) {
	if actual != expected {
		panic(fmt.Sprintf("%s: %v, expected %v", what, actual, expected))
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
