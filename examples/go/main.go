// Orders runs the orchestrations and activities until you stop it. With the argument "checkout", it is a client instead.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/microsoft/durabletask-go/client"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	hub, err := connect()
	if err != nil {
		log.Fatal(err)
	}
	run := work
	if len(os.Args) > 1 && os.Args[1] == "checkout" {
		run = checkout
	}
	if err := run(ctx, hub); err != nil {
		log.Fatal(err)
	}
}

func work(ctx context.Context, hub *client.TaskHubGrpcClient) error {
	tasks := newRegistry()
	err := errors.Join(
		tasks.AddOrchestratorN("order", order),
		tasks.AddOrchestratorN("undo_order", undoOrder),
		tasks.AddActivityN("charge", charge),
		tasks.AddActivityN("refund", refund),
		tasks.AddActivityN("ship", ship),
		addPatterns(tasks),
	)
	if err != nil {
		return err
	}
	if err := tasks.startWorker(ctx, hub); err != nil {
		return err
	}
	fmt.Println("The worker is running.")
	<-ctx.Done()
	return nil
}
