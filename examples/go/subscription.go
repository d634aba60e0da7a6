// A subscription that bills every 30 days, and takes plan changes and a cancellation as events.

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/microsoft/durabletask-go/task"
)

type Invoice struct {
	// A real payment service charges each key at most once.
	Key  string `json:"key"`
	Plan string `json:"plan"`
}

type Change struct {
	ID   string `json:"id"`
	Plan string `json:"plan"`
}

type Account struct {
	Plan    string   `json:"plan"`
	Due     string   `json:"due"`     // the first day of the next period
	Changes []string `json:"changes"` // the ids of the last ten changes
}

func subscription(ctx *task.OrchestrationContext) (any, error) {
	account := Account{Changes: []string{}}
	if err := ctx.GetInput(&account); err != nil {
		return nil, err
	}
	renewal, err := time.Parse(time.DateOnly, account.Due)
	if err != nil {
		return nil, err
	}
	for {
		status, _ := json.Marshal(account)
		ctx.SetCustomStatus(string(status))
		if account.Plan == "cancelled" {
			return nil, nil
		}
		// Only a positive timeout creates a timer, which fires after the events that have piled up.
		timeout := max(renewal.Sub(ctx.CurrentTimeUtc), time.Millisecond)
		var change Change
		err := ctx.WaitForSingleEvent("change", timeout).Await(&change)
		if errors.Is(err, task.ErrTaskCanceled) {
			break // A wait that has timed out takes no later event.
		} else if err != nil {
			return nil, err
		}
		account.Plan = change.Plan
		account.Changes = append(account.Changes, change.ID)
		if len(account.Changes) > 10 {
			account.Changes = account.Changes[1:]
		}
	}

	invoice := Invoice{string(ctx.ID) + "/" + account.Due, account.Plan}
	if err := ctx.CallActivity("bill", task.WithActivityInput(invoice)).Await(nil); err != nil {
		return nil, err
	}
	account.Due = renewal.AddDate(0, 0, 30).Format(time.DateOnly)
	ctx.ContinueAsNew(account, task.WithKeepUnprocessedEvents())
	return nil, nil
}

func bill(invoice Invoice) (any, error) {
	fmt.Printf("Billed %s for the plan %s.\n", invoice.Key, invoice.Plan)
	return nil, nil
}
