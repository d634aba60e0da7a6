package durahubtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/microsoft/durabletask-go/task"
)

const day = 24 * time.Hour

func trial(ctx *task.OrchestrationContext) (any, error) {
	began := ctx.CurrentTimeUtc
	err := ctx.CreateTimer(30 * day).Await(nil)
	return fmt.Sprintf("after %d days", ctx.CurrentTimeUtc.Sub(began)/day), err
}

func startTrial(t *testing.T, options Options) *Server {
	server := Start(t, options)
	tasks := task.NewTaskRegistry()
	if err := tasks.AddOrchestrator(trial); err != nil {
		t.Fatal(err)
	}
	server.Worker(tasks)
	server.Run("instance", "start", "trial", "--id=t")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := server.Client().WaitForOrchestrationStart(ctx, "t"); err != nil {
		t.Fatal(err)
	}
	return server
}

func expect(t *testing.T, text, wanted string) {
	t.Helper()
	if !strings.Contains(text, wanted) {
		t.Fatalf("%q is not in:\n%s", wanted, text)
	}
}

func save(t *testing.T, text string) string {
	file := filepath.Join(t.TempDir(), "my hub.toml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestSkipsTimeInTheTaskHubOfTheFile(t *testing.T) {
	t.Parallel()
	file := save(t, `task_hub = "shop"`)
	server := startTrial(t, Options{SkipTime: Always, Apply: file})
	expect(t, server.Run("instance", "get", "t", "--task-hub=shop", "--watch", "--timeout=1m"), "after 30 days")
}

func TestAPausedScheduleStartsNoRunInSkippedTime(t *testing.T) {
	t.Parallel()
	file := save(t, `schedules.hourly = { every = "1h", start = "trial" }`)
	server := startTrial(t, Options{SkipTime: Always, Apply: file, PauseSchedules: true})
	expect(t, server.Run("schedule", "list"), "paused")
	expect(t, server.Run("instance", "get", "t", "--watch", "--timeout=1m"), "after 30 days")
	if count := server.Run("instance", "list", "--count"); count != "1\n" {
		t.Fatalf("the number of instances is %s", count)
	}
}

// The cache of `go test` depends on the files that a test process lists in its -test.testlogfile.
func TestTheCacheOfGoKnowsTheFilesOfTheServer(t *testing.T) {
	list := filepath.Join(t.TempDir(), "list")
	makeMistake(t, "files", "-test.testlogfile="+list)
	files, err := os.ReadFile(list)
	if err != nil {
		t.Fatal(err)
	}
	expect(t, string(files), "stat missing-hub.toml\n")
	expect(t, string(files), "stat missing-settings.toml\n")
}

func TestAdvanceFiresOnlyDueTimers(t *testing.T) {
	t.Parallel()
	server := startTrial(t, Options{})
	began := server.Now()
	if days := server.Advance(29*day).Sub(began) / day; days != 29 {
		t.Fatalf("the clock has moved by %d days", days)
	}
	expect(t, server.Run("instance", "list", "status:running"), "trial")
	server.Advance(day)
	expect(t, server.Run("instance", "get", "t", "--watch", "--timeout=1m"), "after 30 days")
}

func payout(ctx *task.OrchestrationContext) (any, error) {
	return nil, ctx.CallActivity("pay").Await(nil)
}

// awaitEndlessRetries fails the test with the timeout of its wait.
func awaitEndlessRetries(t *testing.T) {
	server := Start(t, Options{SkipTime: Always, Apply: save(t, `activities.pay.retry_for = "forever"`)})
	attempts := make(chan bool, 10_000)
	pay := func(task.ActivityContext) (any, error) {
		attempts <- true
		return nil, errors.New("the bank is down")
	}
	tasks := task.NewTaskRegistry()
	if err := errors.Join(tasks.AddOrchestrator(payout), tasks.AddActivityN("pay", pay)); err != nil {
		t.Fatal(err)
	}
	server.Worker(tasks)
	server.Run("instance", "start", "payout", "--id=p")

	// In real time, the later pauses would take minutes.
	for attempt := 1; attempt <= 20; attempt++ {
		select {
		case <-attempts:
		case <-time.After(30 * time.Second):
			t.Fatalf("attempt %d has not run", attempt)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := server.Client().WaitForOrchestrationCompletion(ctx, "p"); err != nil {
		t.Fatal("the wait has failed:", err)
	}
}

type MissingRate struct{ plan string }

func (e *MissingRate) Error() string { return "no rate for " + e.plan }

func startHeldInstance(t *testing.T, settings map[string]string) *Server {
	server := Start(t, Options{Apply: save(t, `hold_on = ["MissingRate"]`), Settings: settings})
	tasks := task.NewTaskRegistry()
	bill := func(*task.OrchestrationContext) (any, error) { return nil, &MissingRate{"gold"} }
	if err := tasks.AddOrchestratorN("bill", bill); err != nil {
		t.Fatal(err)
	}
	server.Worker(tasks)
	server.Run("instance", "start", "bill", "--id=b")
	return server
}

func TestAWaitForAHeldInstanceReturnsItsError(t *testing.T) {
	t.Parallel()
	client := startHeldInstance(t, nil).Client()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, startError := client.WaitForOrchestrationStart(ctx, "b")
	_, endError := client.WaitForOrchestrationCompletion(ctx, "b")
	for _, err := range []error{startError, endError} {
		expect(t, fmt.Sprint(err), "MissingRate")
		expect(t, fmt.Sprint(err), "no rate for gold")
	}
}

func TestASettingLetsAWaitOutlastAHold(t *testing.T) {
	t.Parallel()
	server := startHeldInstance(t, map[string]string{"fail_waits_on_hold": "false"})
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if _, err := server.Client().WaitForOrchestrationCompletion(ctx, "b"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the wait has ended with %v", err)
	}
}

// TestMistake fails on purpose, in a process of its own.
func TestMistake(t *testing.T) {
	switch os.Getenv("MISTAKE") {
	case "program":
		t.Setenv("DURAHUB_PROGRAM", "/missing/durahub")
		Start(t, Options{})
	case "setting":
		Start(t, Options{Settings: map[string]string{"max_payload_bytes": "plenty"}})
	case "files":
		Start(t, Options{Apply: "missing-hub.toml", Settings: map[string]string{"config": "missing-settings.toml"}})
	case "command":
		Start(t, Options{}).Run("instance", "get", "missing")
	case "duration":
		Start(t, Options{}).Advance(-day)
	case "worker":
		Start(t, Options{}).Run("instance", "start", "forgotten")
		t.Fail()
	case "retries":
		awaitEndlessRetries(t)
	case "crash":
		t.Setenv("DURAHUB_PARTITIONS", "wrong")
		fmt.Print(Start(t, Options{}).Endpoint)
		os.Exit(1)
	default:
		t.Skip("other tests run this one")
	}
}

func makeMistake(t *testing.T, mistake string, flags ...string) string {
	command := exec.Command(os.Args[0], append(flags, "-test.run=^TestMistake$")...)
	command.Env = append(os.Environ(), "MISTAKE="+mistake)
	output, err := command.Output()
	if err == nil {
		t.Fatalf("the mistake %s has passed", mistake)
	}
	return string(output)
}

func TestFailuresAreExplained(t *testing.T) {
	expect(t, makeMistake(t, "program"), "into the variable DURAHUB_PROGRAM")
	expect(t, makeMistake(t, "setting"), "plenty")
	expect(t, makeMistake(t, "command"), "durahub instance get missing: exit status")
	expect(t, makeMistake(t, "duration"), "0 or more")
	expect(t, makeMistake(t, "worker"), "No worker is connected")
}

func TestEndlessRetriesSkipTheirPausesAndTheReportNamesTheError(t *testing.T) {
	printed := makeMistake(t, "retries")
	expect(t, printed, "the wait has failed")
	expect(t, printed, "Last error: the bank is down")
}

func TestServerIgnoresVariablesAndEndsWithACrashedTest(t *testing.T) {
	address, hasStarted := strings.CutPrefix(makeMistake(t, "crash"), "http://")
	if !hasStarted {
		t.Fatal(address)
	}
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(20 * time.Millisecond) {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		_ = connection.Close()
	}
	t.Fatal("the server still runs")
}
