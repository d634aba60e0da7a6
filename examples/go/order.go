// The order process of the tutorial, and the handler that refunds a cancelled or failed order.

package main

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/microsoft/durabletask-go/task"
)

type Purchase struct {
	Item   string `json:"item"`
	Amount int    `json:"amount"`
	Card   string `json:"card"`
}

func order(ctx *task.OrchestrationContext) (any, error) {
	var purchase Purchase
	if err := ctx.GetInput(&purchase); err != nil {
		return nil, err
	}
	key := fmt.Sprintf("%s-%d", ctx.ID, ctx.CurrentTimeUtc.UnixMilli())
	payment := Payment{key, purchase.Amount, purchase.Card}
	if err := ctx.CallActivity("charge", task.WithActivityInput(payment)).Await(nil); err != nil {
		return nil, err
	}

	if purchase.Amount >= 1000 && !isApproved(ctx) {
		return "refunded", ctx.CallActivity("refund", task.WithActivityInput(payment)).Await(nil)
	}

	parcel := Parcel{key, purchase.Item}
	return "shipped", ctx.CallActivity("ship", task.WithActivityInput(parcel)).Await(nil)
}

func isApproved(ctx *task.OrchestrationContext) bool {
	var approved bool
	// After the timeout, the error is task.ErrTaskCanceled.
	err := ctx.WaitForSingleEvent("approval", 3*24*time.Hour).Await(&approved)
	return err == nil && approved
}

func undoOrder(ctx *task.OrchestrationContext) (any, error) {
	var order HandlerInput
	if err := ctx.GetInput(&order); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(order.Steps, func(step Step) bool { return step.Name == "ship" }) {
		return nil, errors.New("the item may have shipped; please check this order")
	}

	// Even a failed attempt may have taken the money. All attempts have one key.
	for _, step := range order.Steps {
		if step.Name == "charge" {
			if err := ctx.CallActivity("refund", task.WithActivityInput(step.Input)).Await(nil); err != nil {
				return nil, err
			}
			break
		}
	}

	if order.IsTruncated || order.WasRepaired {
		return nil, errors.New("steps may be missing; please check this order")
	}
	return nil, nil
}
