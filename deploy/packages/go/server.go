// Package durahubtest gives each test its own Durahub server: in memory, on free ports, with its own clock and an empty
// task hub. The program is the one in the variable DURAHUB_PROGRAM, or else durahub in PATH.
//
// An error stops the test, so call the methods from the test's own goroutine.
//
// A wait for an instance that hold_on holds returns the error at once, unless the setting fail_waits_on_hold is false.
package durahubtest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cenkalti/backoff/v4"
	"github.com/microsoft/durabletask-go/client"
	"github.com/microsoft/durabletask-go/task"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// TimeSkipping says when the clock of a server moves to the next timer by itself.
type TimeSkipping int

const (
	// Never leaves it to [Server.Advance].
	Never TimeSkipping = iota
	// Always skips time whenever no work can run.
	Always
	// WhileWaiting skips time only while a client waits for an orchestration to finish, so a test can raise its events first.
	WhileWaiting
)

// Options configure a server. Variables such as DURAHUB_PARTITIONS have no effect on it.
type Options struct {
	SkipTime TimeSkipping
	// Apply is the file of a task hub. Workers and clients then use this task hub.
	Apply string
	// PauseSchedules lets the schedules of this file begin paused.
	PauseSchedules bool
	// Settings has further settings of the server, such as "max_payload_bytes": "4MiB".
	Settings map[string]string
}

func (o Options) flags() (flags []string) {
	settings := map[string]string{
		"ephemeral":               "true",
		"exit-when-input-closes":  "true",
		"grpc-addr":               "127.0.0.1:0",
		"http-addr":               "127.0.0.1:0",
		"peer-addr":               "127.0.0.1:0",
		"log-format":              "text",
		"skip-time":               strconv.FormatBool(o.SkipTime == Always),
		"skip-time-while-waiting": strconv.FormatBool(o.SkipTime == WhileWaiting),
	}
	if o.Apply != "" {
		settings["apply"] = o.Apply
	}
	if o.PauseSchedules {
		settings["apply-pause-schedules"] = "true"
	}
	for name, value := range o.Settings {
		settings[strings.NewReplacer("_", "-", ".", "-").Replace(name)] = value
	}
	if _, isSet := settings["fail-waits-on-hold"]; !isSet {
		// Only an ephemeral server accepts this setting.
		settings["fail-waits-on-hold"] = settings["ephemeral"]
	}
	for name, value := range settings {
		flags = append(flags, "--"+name+"="+value)
	}
	return flags
}

// trackFiles lets `go test` repeat a cached test after a file of the server has changed. Go notices only the files that the
// test process itself looks at. Any setting may name a file, and the server reports a missing one.
func (o Options) trackFiles() {
	_, _ = os.Stat(o.Apply)
	for _, value := range o.Settings {
		_, _ = os.Stat(value)
	}
}

// Server belongs to one test, and stops with it.
type Server struct {
	// Endpoint is the URL of the gRPC port.
	Endpoint string
	// Dashboard is the URL of the dashboard and the REST API.
	Dashboard string
	// TaskHub is that of the applied file, or "default".
	TaskHub string
	// ConnectionString is for an application that reads one.
	ConnectionString string

	t       testing.TB
	process *process
	running context.Context
}

// Start starts a server, and waits until it is ready. A failed test shows the instances and the log of the server.
func Start(t testing.TB, options Options) *Server {
	t.Helper()
	options.trackFiles()
	process, err := serve(options.flags())
	if err != nil {
		t.Fatal(err)
	}
	running, stopWorkers := context.WithCancel(context.Background())
	server := &Server{
		Endpoint:         process.fromBanner(`Endpoint=([^;]+)`),
		Dashboard:        process.fromBanner(`Dashboard +(\S+)`),
		TaskHub:          process.fromBanner(`TaskHub=([^;\s]+)`),
		ConnectionString: process.fromBanner(`(Endpoint=\S+)`),
		t:                t,
		process:          process,
		running:          running,
	}
	t.Cleanup(func() {
		// The report shows running activities only while their workers are connected.
		defer process.kill()
		defer stopWorkers()
		if t.Failed() {
			t.Logf("Log of Durahub:\n%s", server.Log())
			t.Logf("Instances of Durahub:\n%s", server.Report())
		}
	})
	return server
}

// Worker starts a worker with these orchestrators and activities.
func (s *Server) Worker(tasks *task.TaskRegistry) {
	s.t.Helper()
	if err := s.Client().StartWorkItemListener(s.running, tasks); err != nil {
		s.t.Fatal(err)
	}
}

// Client returns a new client of the SDK.
func (s *Server) Client() *client.TaskHubGrpcClient {
	s.t.Helper()
	return client.NewTaskHubGrpcClient(s.Connection(), logger{})
}

// Connection opens a connection to the task hub, for a client that you create yourself. It closes with the server.
func (s *Server) Connection() *grpc.ClientConn {
	s.t.Helper()
	connection, err := grpc.Dial(strings.TrimPrefix(s.Endpoint, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(endWaitsOnHold),
		grpc.WithPerRPCCredentials(taskHubHeader(s.TaskHub)))
	if err != nil {
		s.t.Fatal(err)
	}
	context.AfterFunc(s.running, func() { _ = connection.Close() })
	return connection
}

// Advance moves the clock forward, and fires the timers on the way. It returns the new time of the server.
func (s *Server) Advance(duration time.Duration) time.Time {
	s.t.Helper()
	if duration < 0 {
		s.t.Fatalf("the duration must be 0 or more, but it is %s", duration)
	}
	var answer struct {
		Now     time.Time
		Warning string
	}
	s.runForJSON(&answer, "time", "advance", fmt.Sprintf("%dms", duration.Milliseconds()))
	if answer.Warning != "" {
		s.t.Log("warning:", answer.Warning)
	}
	return answer.Now
}

// Now returns the time of the server, after the running work is done.
func (s *Server) Now() time.Time {
	s.t.Helper()
	return s.Advance(0)
}

// Run runs a command for this server, such as Run("instance", "list"), and returns its output.
func (s *Server) Run(arguments ...string) string {
	s.t.Helper()
	var messages strings.Builder
	command := program(arguments...)
	command.Env = append(command.Env, "DURAHUB_ENDPOINT="+s.ConnectionString)
	command.Stderr = &messages
	output, err := command.Output()
	if err != nil {
		s.t.Fatalf("durahub %s: %v\n%s", strings.Join(arguments, " "), err, &messages)
	}
	return string(output)
}

// Report returns the list of the instances. For five active ones, it adds what they wait for, and their steps.
func (s *Server) Report() string {
	s.t.Helper()
	var active struct{ Instances []struct{ InstanceID string } }
	s.runForJSON(&active, "instance", "list", "status:pending,running,suspended", "--limit=5")
	parts := []string{s.Run("instance", "list")}
	for _, instance := range active.Instances {
		parts = append(parts, s.Run("instance", "get", "--", instance.InstanceID))
		parts = append(parts, s.Run("instance", "steps", "--", instance.InstanceID))
	}
	return strings.Join(parts, "\n")
}

// Log returns the log of the server.
func (s *Server) Log() string {
	return s.process.log.String()
}

func (s *Server) runForJSON(answer any, arguments ...string) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(s.Run(append(arguments, "--output=json")...)), answer); err != nil {
		s.t.Fatalf("%v; use the same version of the program and of this package", err)
	}
}

// endWaitsOnHold lets a wait for a held instance return its error. The SDK retries each failed wait, unless the error is permanent.
func endWaitsOnHold(
	ctx context.Context, method string, request, reply any, connection *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, reply, connection, options...)
	if strings.Contains(method, "/WaitForInstance") && status.Code(err) == codes.FailedPrecondition {
		return backoff.Permanent(err)
	}
	return err
}

// taskHubHeader adds the task hub to each call, because the SDK has no option for it.
type taskHubHeader string

func (name taskHubHeader) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"taskhub": string(name)}, nil
}

func (taskHubHeader) RequireTransportSecurity() bool { return false }
