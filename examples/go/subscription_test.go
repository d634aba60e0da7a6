package main

import (
	"encoding/json"
	"slices"
	"testing"
	"time"

	"durahub/durahubtest"

	"github.com/microsoft/durabletask-go/api"
	"github.com/microsoft/durabletask-go/task"
)

func TestChangesThatPileUpCountOnce(t *testing.T) {
	const day = 24 * time.Hour
	durahub := durahubtest.Start(t, durahubtest.Options{Apply: "hub.toml"})
	invoices, bankAnswers := make(chan string, 10), make(chan struct{})
	tasks := task.NewTaskRegistry()
	must(t, tasks.AddOrchestratorN("subscription", subscription))
	must(t, tasks.AddActivityN("bill", withInput(func(invoice Invoice) (any, error) {
		invoices <- invoice.Key + " " + invoice.Plan
		<-bankAnswers
		return nil, nil
	})))
	durahub.Worker(tasks)
	client, now := durahub.Client(), durahub.Now().UTC()
	change := func(id, plan string) {
		must(t, client.RaiseEvent(timeout(t), "ada", "change", api.WithEventPayload(Change{id, plan})))
	}
	account := Account{Plan: "basic", Due: now.Format(time.DateOnly)}
	_, err := client.ScheduleNewOrchestration(timeout(t), "subscription", api.WithInput(account), api.WithInstanceID("ada"))
	must(t, err)
	expectCall(t, invoices, "ada/"+account.Due+" basic")

	// A suspended instance gets all that has piled up in one turn, as after an outage of the worker or a hold.
	// Here, changes surround the result of the charge.
	durahub.Run("instance", "suspend", "ada")
	change("1", "team")
	change("2", "basic")
	close(bankAnswers)
	durahub.Advance(day)
	change("3", "pro")
	durahub.Run("instance", "resume", "ada")
	durahub.Advance(day)

	// A change follows the timer.
	durahub.Run("instance", "suspend", "ada")
	durahub.Advance(30 * day)
	change("4", "pro")
	durahub.Run("instance", "resume", "ada")
	expectCall(t, invoices, "ada/"+now.Add(30*day).Format(time.DateOnly)+" pro")
	durahub.Advance(day)

	// The timer follows a change and the cancellation.
	durahub.Run("instance", "suspend", "ada")
	change("5", "team")
	change("6", "cancelled")
	durahub.Advance(30 * day)
	durahub.Run("instance", "resume", "ada")

	state, err := client.WaitForOrchestrationCompletion(timeout(t), "ada")
	must(t, err)
	must(t, json.Unmarshal([]byte(state.SerializedCustomStatus), &account))
	if want := []string{"1", "2", "3", "4", "5", "6"}; !slices.Equal(account.Changes, want) {
		t.Errorf("the changes are %v, want %v", account.Changes, want)
	}
	if len(invoices) > 0 {
		t.Errorf("billed after the cancellation: %s", <-invoices)
	}
}
