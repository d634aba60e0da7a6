// Durable Task programs in Go, run against Durahub with the unmodified SDK.
//
//	programs NAME --endpoint HOST:PORT --task-hub HUB
//
// runs one program and prints `ok NAME`, or exits with an error code and a message. `--list` prints the names of all
// programs. tests/tools/sdk/mod.rs builds and runs them. The numbers of rules are those of proto/CONTRACT.md.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"time"

	"github.com/microsoft/durabletask-go/api"
	"github.com/microsoft/durabletask-go/task"
)

var programs = map[string]func(*taskHub){
	"chain":              chain,
	"fan_out":            fanOut,
	"event_or_timer":     eventOrTimer,
	"retry":              retry,
	"sub_orchestrations": subOrchestrations,
	"continue_as_new":    continueAsNew,
	"inbox":              inbox,
	"suspend_resume":     suspendResume,
	"terminate":          terminate,
	"worker_killed":      workerKilled,
	"server_killed":      serverKilled,
}

var orchestrators = map[string]task.Orchestrator{
	"sequence": func(ctx *task.OrchestrationContext) (any, error) {
		results := make([]any, input[int](ctx))
		for number := range results {
			results[number] = result(callStep(ctx, number))
		}
		return results, nil
	},
	"parallel": func(ctx *task.OrchestrationContext) (any, error) {
		calls := make([]task.Task, input[int](ctx))
		for number := range calls {
			calls[number] = callStep(ctx, number)
		}
		var results []any
		for _, call := range calls {
			results = append(results, result(call))
		}
		return results, nil
	},
	// Each generation calls one activity, so all activities of an instance have the same task id.
	"loop": func(ctx *task.OrchestrationContext) (any, error) {
		results := input[[]any](ctx)
		if len(results) == 6 {
			return results, nil
		}
		ctx.ContinueAsNew(append(results, result(callStep(ctx, len(results)))))
		return nil, nil
	},
	// Each generation receives one event.
	"collect": func(ctx *task.OrchestrationContext) (any, error) {
		answers := input[[]any](ctx)
		if len(answers) == 3 {
			return answers, nil
		}
		answers = append(answers, result(ctx.WaitForSingleEvent("answer", -1)))
		ctx.ContinueAsNew(answers, task.WithKeepUnprocessedEvents())
		return nil, nil
	},
	"inbox": func(ctx *task.OrchestrationContext) (any, error) {
		var number int
		check(ctx.WaitForSingleEvent("hook", -1).Await(&number))
		result(callStep(ctx, number))
		ctx.ContinueAsNew(nil, task.WithKeepUnprocessedEvents())
		return nil, nil
	},
	"ask": func(ctx *task.OrchestrationContext) (answer any, err error) {
		ctx.SetCustomStatus("asked")
		err = ctx.WaitForSingleEvent("answer", input[time.Duration](ctx)).Await(&answer)
		if errors.Is(err, task.ErrTaskCanceled) {
			return "no answer", nil
		}
		ctx.SetCustomStatus("answered")
		return answer, err
	},
	"retries": func(ctx *task.OrchestrationContext) (output any, err error) {
		policy := &task.RetryPolicy{MaxAttempts: input[int](ctx), InitialRetryInterval: 10 * time.Millisecond}
		err = ctx.CallActivity("step", task.WithActivityRetryPolicy(policy)).Await(&output)
		return output, err
	},
	"parent": func(ctx *task.OrchestrationContext) (any, error) {
		id := task.WithSubOrchestrationInstanceID("child")
		return result(ctx.CallSubOrchestrator("sequence", task.WithSubOrchestratorInput(3), id)), nil
	},
}

func callStep(ctx *task.OrchestrationContext, number int) task.Task {
	return ctx.CallActivity("step", task.WithActivityInput(number))
}

func square(number int) (any, error) {
	return number * number, nil
}

func chain(hub *taskHub) {
	hub.startWorker(square)
	equal(hub.output(hub.start("sequence", 4)), "[0,1,4,9]", "results")
}

// A worker of this SDK runs all its activities at the same time, so they can wait for each other (R3.22).
func fanOut(hub *taskHub) {
	var running atomic.Int32
	hub.startWorker(func(number int) (any, error) {
		running.Add(1)
		until("all activities run", func() bool { return running.Load() >= 10 })
		return square(number)
	})
	equal(hub.output(hub.start("parallel", 10)), "[0,1,4,9,16,25,36,49,64,81]", "results in order")
}

func eventOrTimer(hub *taskHub) {
	hub.startWorker(square)
	answered := hub.start("ask", time.Hour)
	equal(hub.output(hub.start("ask", 100*time.Millisecond)), `"no answer"`, "output after the timer")
	hub.answer(answered, "yes")
	equal(hub.output(answered), `"yes"`, "output after the event")
}

// An activity fails four times. Two attempts are too few for it, and three more are enough.
func retry(hub *taskHub) {
	var attempts atomic.Int32
	hub.startWorker(func(int) (any, error) {
		if attempt := attempts.Add(1); attempt < 5 {
			return nil, fmt.Errorf("attempt %d", attempt)
		}
		return "done", nil
	})
	hub.finish(hub.start("retries", 2), api.RUNTIME_STATUS_FAILED)
	equal(attempts.Load(), 2, "attempts of the failed instance")
	equal(hub.output(hub.start("retries", 3)), `"done"`, "output")
	equal(attempts.Load(), 5, "attempts")
}

func subOrchestrations(hub *taskHub) {
	hub.startWorker(square)
	equal(hub.output(hub.start("parent", nil)), "[0,1,4]", "output of the parent")
	equal(hub.output("child"), "[0,1,4]", "output of the child")
}

// Unprocessed events reach the next generation once, although the SDK also adds them to the action with the token
// (R3.44).
func continueAsNew(hub *taskHub) {
	instance := hub.start("collect", nil)
	for _, payload := range []string{"a", "b", "c"} {
		hub.answer(instance, payload)
	}
	hub.startWorker(square)
	equal(hub.output(instance), `["a","b","c"]`, "payloads of the events")
}

// The manual's `inbox` handles a stream of events in order (R4.56).
func inbox(hub *taskHub) {
	const count = 100
	handled := make(chan int, count)
	hub.startWorker(func(number int) (any, error) {
		handled <- number
		return number, nil
	})
	instance := hub.start("inbox", nil)
	for number := 0; number < count; number++ {
		check(hub.client.RaiseEvent(hub.ctx, instance, "hook", api.WithEventPayload(number)))
	}
	until("all events are handled", func() bool { return len(handled) == count })
	for number := 0; number < count; number++ {
		equal(<-handled, number, "handled event")
	}
}

// The worker returns no token for a suspended orchestration (R3.44).
func suspendResume(hub *taskHub) {
	hub.startWorker(square)
	instance := hub.start("ask", time.Hour)
	hub.waitForStatus(instance, api.RUNTIME_STATUS_RUNNING)
	check(hub.client.SuspendOrchestration(hub.ctx, instance, "pause"))
	hub.waitForStatus(instance, api.RUNTIME_STATUS_SUSPENDED)
	hub.answer(instance, "yes")
	check(hub.client.ResumeOrchestration(hub.ctx, instance, "continue"))
	equal(hub.output(instance), `"yes"`, "output")
}

// The output is that of the client, and not the token that the server sends in an event of the same type (R3.44).
func terminate(hub *taskHub) {
	hub.startWorker(square)
	instance := hub.start("ask", time.Hour)
	hub.waitForStatus(instance, api.RUNTIME_STATUS_RUNNING)
	check(hub.client.TerminateOrchestration(hub.ctx, instance, api.WithOutput("enough")))
	equal(hub.finish(instance, api.RUNTIME_STATUS_TERMINATED).SerializedOutput, `"enough"`, "output")
}

// Another worker repeats the activity of a killed worker. Earlier results stay (R3.49).
func workerKilled(hub *taskHub) {
	process := exec.Command(must(os.Executable()), "--victim", "--endpoint", hub.endpoint, "--task-hub", hub.name)
	process.Stderr = os.Stderr
	defer must(process.StdinPipe()).Close()
	printed := bufio.NewReader(must(process.StdoutPipe()))
	check(process.Start())
	instance := hub.start("sequence", 3)
	equal(must(printed.ReadString('\n')), "blocked\n", "report of the victim")
	check(process.Process.Kill())
	must(process.Process.Wait())
	hub.startWorker(func(int) (any, error) { return "heir", nil })
	equal(hub.output(instance), `["victim","heir","heir"]`, "workers of the activities")
}

// victim is the worker process that workerKilled kills. It also ends when its parent process ends.
func victim(hub *taskHub) {
	hub.startWorker(func(number int) (any, error) {
		if number == 0 {
			return "victim", nil
		}
		fmt.Println("blocked")
		select {}
	})
	must(io.ReadAll(os.Stdin))
}

// The worker connects again after a crash of the server. Its completions from before the crash arrive while the next
// work item of the same instance is outstanding. They must not count for that item (R3.44).
func serverKilled(hub *taskHub) {
	lateActivity, nextActivity := hub.delay("4"), hub.delay("9")
	lateTurn, nextTurn := hub.delay("asked"), hub.delay("answered")
	hub.startWorker(square)
	loop, question := hub.start("loop", nil), hub.start("ask", time.Hour)
	lateActivity.waitUntilHeld()
	lateTurn.waitUntilHeld()

	request := os.Getenv("DURAHUB_TEST_RESTART")
	check(os.WriteFile(request, nil, 0o600))
	until("tests/tools/sdk/server_killed.rs has restarted the server", func() bool {
		_, err := os.Stat(request)
		return errors.Is(err, os.ErrNotExist)
	})
	// The client of this SDK does not repeat a call that fails on the old connection.
	hub.client = hub.connect()

	nextActivity.waitUntilHeld()
	lateActivity.send()
	nextActivity.send()
	equal(hub.output(loop), "[0,1,4,9,16,25]", "results of the generations")

	hub.waitForStatus(question, api.RUNTIME_STATUS_RUNNING)
	hub.answer(question, "yes")
	nextTurn.waitUntilHeld()
	lateTurn.send()
	nextTurn.send()
	equal(hub.output(question), `"yes"`, "payload of the event")
}

// deploy runs a worker for tests/tools/deploys until its standard input closes.
func deploy(hub *taskHub, version string) {
	registry := task.NewTaskRegistry()
	check(registry.AddOrchestratorN("order", func(ctx *task.OrchestrationContext) (any, error) {
		if version == "bad" || version == "empty" {
			return nil, nil
		}
		steps := map[string][]string{"good": {"validate"}, "longer": {"validate", "check"}, "renamed": {"check"}}
		for _, name := range steps[version] {
			result(ctx.CallActivity(name))
		}
		return nil, ctx.WaitForSingleEvent("go", -1).Await(nil)
	}))
	check(registry.AddOrchestratorN("parent", func(ctx *task.OrchestrationContext) (any, error) {
		return nil, ctx.CallSubOrchestrator("order", task.WithSubOrchestrationInstanceID("child")).Await(nil)
	}))
	check(registry.AddOrchestratorN("eternal", func(ctx *task.OrchestrationContext) (any, error) {
		mode := input[string](ctx)
		if mode == "next" {
			return nil, ctx.CallActivity("check").Await(nil)
		}
		validating := ctx.CallActivity("validate")
		if version == "throws" {
			if mode == "continues" {
				ctx.ContinueAsNew("next")
				return nil, nil
			}
			return nil, errors.New("no currency")
		}
		result(validating)
		return nil, ctx.WaitForSingleEvent("go", -1).Await(nil)
	}))
	for _, name := range []string{"check", "validate"} {
		line := "run " + name
		check(registry.AddActivityN(name, func(task.ActivityContext) (any, error) {
			return fmt.Println(line)
		}))
	}
	check(hub.connect().StartWorkItemListener(hub.ctx, registry))
	fmt.Println("started")
	must(io.ReadAll(os.Stdin))
}

func main() {
	switch name := os.Args[1]; name {
	case "--list":
		for name := range programs {
			fmt.Println(name)
		}
	case "--victim":
		victim(newTaskHub(os.Args[3], os.Args[5]))
	case "--worker":
		runWorker(os.Args[2], os.Args[3:])
	case "--repairs":
		runRepairWorker(newTaskHub(os.Args[2], "default"))
	case "--deploy":
		deploy(newTaskHub(os.Args[3], "default"), os.Args[2])
	default:
		programs[name](newTaskHub(os.Args[3], os.Args[5]))
		fmt.Println("ok", name)
	}
}
