// Some orchestrators of tests/tools/repairs/programs.py: `programs --repairs ENDPOINT`. A Python worker runs their activities.

package main

import (
	"errors"
	"io"
	"os"
	"strings"
	"time"

	"github.com/microsoft/durabletask-go/task"
	"google.golang.org/grpc/metadata"
)

type leaverPlan struct {
	Open  string `json:"open"`
	Cause string `json:"cause"`
	When  string `json:"when"`
	End   string `json:"end"`
}

var repairOrchestrators = map[string]task.Orchestrator{
	"order": func(ctx *task.OrchestrationContext) (any, error) {
		if err := ctx.CallActivity("charge").Await(nil); err != nil {
			return nil, err
		}
		return "shipped", ctx.CallActivity("ship").Await(nil)
	},
	"approved_order": func(ctx *task.OrchestrationContext) (any, error) {
		if ctx.WaitForSingleEvent("approval", time.Hour).Await(nil) != nil {
			return "expired", nil
		}
		return "paid", ctx.CallActivity("pay").Await(nil)
	},
	"waiter": func(ctx *task.OrchestrationContext) (any, error) {
		return nil, ctx.WaitForSingleEvent("never", -1).Await(nil)
	},
	"leaver": leaver,
}

// leaver ends while a step is open. It began this step in an earlier turn, or in the last one.
func leaver(ctx *task.OrchestrationContext) (any, error) {
	plan := input[leaverPlan](ctx)
	begin := func() {
		switch plan.Open {
		case "activity":
			ctx.CallActivity("pay")
		case "retried":
			policy := &task.RetryPolicy{MaxAttempts: 3, InitialRetryInterval: 50 * time.Millisecond}
			ctx.CallActivity("pay", task.WithActivityRetryPolicy(policy))
		case "child":
			ctx.CallSubOrchestrator("waiter")
		case "timer":
			ctx.CreateTimer(24 * time.Hour)
		case "event":
			ctx.WaitForSingleEvent("never", -1)
		}
	}
	if plan.When == "earlier" {
		begin()
	}
	if plan.Cause == "event" {
		check(ctx.WaitForSingleEvent("leave", -1).Await(nil))
	} else {
		check(ctx.CreateTimer(time.Hour).Await(nil))
	}
	if plan.When == "last" {
		begin()
	}
	switch plan.End {
	case "raise":
		return nil, errors.New("left")
	case "continue":
		ctx.ContinueAsNew(leaverPlan{Open: "event", Cause: "event", When: "last", End: "return"})
	}
	return "left", nil
}

// runRepairWorker runs until its standard input closes.
func runRepairWorker(hub *taskHub) {
	registry := task.NewTaskRegistry()
	var names []string
	for name, orchestrator := range repairOrchestrators {
		check(registry.AddOrchestratorN(name, orchestrator))
		names = append(names, name)
	}
	ctx := metadata.AppendToOutgoingContext(hub.ctx, "durahub-names", "orchestrations="+strings.Join(names, ","))
	check(hub.client.StartWorkItemListener(ctx, registry))
	must(io.ReadAll(os.Stdin))
}
