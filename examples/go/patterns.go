// The patterns of the manual. Their activities stand in for real services.

package main

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/microsoft/durabletask-go/task"
)

func totalPrice(ctx *task.OrchestrationContext) (any, error) {
	var items []string
	if err := ctx.GetInput(&items); err != nil {
		return nil, err
	}
	var lookups []task.Task
	for _, item := range items {
		lookups = append(lookups, ctx.CallActivity("get_price", task.WithActivityInput(item)))
	}
	total := 0
	for _, lookup := range lookups {
		var price int
		if err := lookup.Await(&price); err != nil {
			return nil, err
		}
		total += price
	}
	return total, nil
}

func quote(ctx *task.OrchestrationContext) (any, error) {
	var items []string
	if err := ctx.GetInput(&items); err != nil {
		return nil, err
	}
	var price int
	err := ctx.CallSubOrchestrator("total_price",
		task.WithSubOrchestratorInput(items),
		task.WithSubOrchestrationInstanceID(string(ctx.ID)+"-price"),
	).Await(&price)
	const shipping = 5
	return price + shipping, err
}

func notify(ctx *task.OrchestrationContext) (any, error) {
	var text string
	if err := ctx.GetInput(&text); err != nil {
		return nil, err
	}
	input := task.WithActivityInput(text)
	policy := task.WithActivityRetryPolicy(&task.RetryPolicy{
		MaxAttempts:          3,
		InitialRetryInterval: time.Second,
		BackoffCoefficient:   2,
		MaxRetryInterval:     time.Minute,
	})
	if err := ctx.CallActivity("send_sms", input, policy).Await(nil); err == nil {
		return "sent by SMS", nil
	}
	return "sent by mail", ctx.CallActivity("send_mail", input).Await(nil)
}

func review(ctx *task.OrchestrationContext) (any, error) {
	var subject string
	if err := ctx.GetInput(&subject); err != nil {
		return nil, err
	}
	for day := 0; day < 3; day++ {
		mail := task.WithActivityInput("Please review " + subject)
		if err := ctx.CallActivity("send_mail", mail).Await(nil); err != nil {
			return nil, err
		}
		var approved bool
		err := ctx.WaitForSingleEvent("decision", 24*time.Hour).Await(&approved)
		if errors.Is(err, task.ErrTaskCanceled) {
			continue // the day has passed
		}
		if approved {
			return "approved", nil
		}
		return "rejected", err
	}
	return "expired", nil
}

func trip(ctx *task.OrchestrationContext) (any, error) {
	var parts []string
	if err := ctx.GetInput(&parts); err != nil {
		return nil, err
	}
	var attempted []string
	for _, part := range parts {
		booking := string(ctx.ID) + "/" + part
		attempted = append(attempted, booking)
		if err := ctx.CallActivity("book", task.WithActivityInput(booking)).Await(nil); err != nil {
			return "not booked", releaseAll(ctx, attempted)
		}
	}
	return "booked", nil
}

func releaseAll(ctx *task.OrchestrationContext, attempted []string) error {
	for i := len(attempted) - 1; i >= 0; i-- {
		if err := ctx.CallActivity("release", task.WithActivityInput(attempted[i])).Await(nil); err != nil {
			return err
		}
	}
	return nil
}

func trackParcel(ctx *task.OrchestrationContext) (any, error) {
	var check int
	if err := ctx.GetInput(&check); err != nil {
		return nil, err
	}
	var delivered bool
	if err := ctx.CallActivity("is_delivered", task.WithActivityInput(check)).Await(&delivered); err != nil {
		return nil, err
	}
	if delivered {
		return fmt.Sprintf("delivered at check %d", check), nil
	}
	if err := ctx.CreateTimer(2 * time.Second).Await(nil); err != nil {
		return nil, err
	}
	ctx.ContinueAsNew(check+1, task.WithKeepUnprocessedEvents())
	return nil, nil
}

func dailyReport(ctx *task.OrchestrationContext) (any, error) {
	found := regexp.MustCompile(`\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d`).FindString(string(ctx.ID))
	planned, err := time.Parse(time.RFC3339, found+"Z")
	if err != nil {
		return nil, errors.New("the id has no planned time; start this with a schedule")
	}
	text := "Report for " + planned.Format(time.DateOnly)
	return nil, ctx.CallActivity("send_mail", task.WithActivityInput(text)).Await(nil)
}

// withInput makes an activity of a function with a typed input.
func withInput[Input any](run func(Input) (any, error)) task.Activity {
	return func(ctx task.ActivityContext) (any, error) {
		var input Input
		if err := ctx.GetInput(&input); err != nil {
			return nil, err
		}
		return run(input)
	}
}

func getPrice(item string) (any, error) {
	return 10 * len(item), nil
}

func sendSMS(string) (any, error) {
	fmt.Println("The SMS gateway is down.")
	return nil, errors.New("the SMS gateway is down")
}

func sendMail(text string) (any, error) {
	fmt.Println("Mail:", text)
	return nil, nil
}

func book(booking string) (any, error) {
	if strings.HasSuffix(booking, "/yacht") {
		return nil, errors.New("no yacht is free")
	}
	fmt.Printf("Booked %s.\n", booking)
	return nil, nil
}

func release(booking string) (any, error) {
	fmt.Printf("Released %s.\n", booking)
	return nil, nil
}

func isDelivered(check int) (any, error) {
	return check >= 3, nil
}

func addPatterns(tasks *registry) error {
	return errors.Join(
		tasks.AddOrchestratorN("total_price", totalPrice),
		tasks.AddOrchestratorN("quote", quote),
		tasks.AddOrchestratorN("notify", notify),
		tasks.AddOrchestratorN("review", review),
		tasks.AddOrchestratorN("trip", trip),
		tasks.AddOrchestratorN("track_parcel", trackParcel),
		tasks.AddOrchestratorN("daily_report", dailyReport),
		tasks.AddOrchestratorN("subscription", subscription),
		tasks.AddActivityN("get_price", withInput(getPrice)),
		tasks.AddActivityN("send_sms", withInput(sendSMS)),
		tasks.AddActivityN("send_mail", withInput(sendMail)),
		tasks.AddActivityN("book", withInput(book)),
		tasks.AddActivityN("release", withInput(release)),
		tasks.AddActivityN("is_delivered", withInput(isDelivered)),
		tasks.AddActivityN("bill", withInput(bill)),
	)
}
