// The payout of tests/tools/workers/retries.py.

package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/microsoft/durabletask-go/task"
)

type CardDeclined struct{}

func (CardDeclined) Error() string {
	return "insufficient funds"
}

func pay(ctx task.ActivityContext) (any, error) {
	seller := input[string](ctx)
	switch {
	case hasSignal("outage"):
		return nil, errors.New("the bank is down")
	case seller == "declined":
		return nil, CardDeclined{}
	case seller == "wrapped":
		return nil, fmt.Errorf("cannot pay: %w", CardDeclined{})
	}
	fmt.Println("paid " + seller)
	return "paid", nil
}

func addPayout(registry *task.TaskRegistry) {
	if os.Getenv("OLD_DEPLOY") == "" {
		check(registry.AddActivityN("pay", pay))
	}
	check(registry.AddOrchestratorN("payout", func(ctx *task.OrchestrationContext) (any, error) {
		var receipt string
		if ctx.CallActivity("pay", task.WithActivityInput(input[string](ctx))).Await(&receipt) != nil {
			return "refused", nil
		}
		return receipt, nil
	}))
}
