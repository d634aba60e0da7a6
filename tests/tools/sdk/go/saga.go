// The saga of tests/tools/workers/sagas.rs.

package main

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/microsoft/durabletask-go/task"
)

// An ended is the input of a handler, or one of its steps.
type ended struct {
	Input, Status string
	Steps         []ended
}

func (end ended) hasCompleted(what string) bool {
	for _, step := range end.Steps {
		if step.hasCompleted(what) {
			return true
		}
	}
	return end.Status == "completed" && end.Input == what
}

func addSaga(registry *task.TaskRegistry) {
	check(registry.AddActivityN("act", func(ctx task.ActivityContext) (any, error) {
		what := input[string](ctx)
		fmt.Println("run " + what)
		for hasSignal(what) {
			time.Sleep(50 * time.Millisecond)
		}
		if strings.HasPrefix(what, "ship") {
			return nil, errors.New(what)
		}
		return nil, nil
	}))
	check(registry.AddOrchestratorN("part", func(ctx *task.OrchestrationContext) (any, error) {
		check(act(ctx, input[string](ctx), false))
		return nil, ctx.WaitForSingleEvent("never", -1).Await(nil)
	}))
	check(registry.AddOrchestratorN("saga", func(ctx *task.OrchestrationContext) (any, error) {
		point := input[string](ctx)
		check(act(ctx, "reserve "+point, false))
		check(act(ctx, "charge "+point, point == "child"))
		switch point {
		case "event":
			check(ctx.WaitForSingleEvent("never", -1).Await(nil))
		case "timer":
			check(ctx.CreateTimer(24 * time.Hour).Await(nil))
		}
		if act(ctx, "ship "+point, false) != nil {
			check(act(ctx, "refund "+point, point == "refunding-child"))
			check(act(ctx, "release "+point, false))
		}
		return nil, nil
	}))
	check(registry.AddOrchestratorN("undo", func(ctx *task.OrchestrationContext) (any, error) {
		end := input[ended](ctx)
		for _, verbs := range [][2]string{{"charge ", "refund "}, {"reserve ", "release "}} {
			if end.hasCompleted(verbs[0]+end.Input) && !end.hasCompleted(verbs[1]+end.Input) {
				check(act(ctx, verbs[1]+end.Input, false))
			}
		}
		return nil, nil
	}))
}

func act(ctx *task.OrchestrationContext, what string, inChild bool) error {
	if inChild {
		return ctx.CallSubOrchestrator("part", task.WithSubOrchestratorInput(what)).Await(nil)
	}
	return ctx.CallActivity("act", task.WithActivityInput(what)).Await(nil)
}
