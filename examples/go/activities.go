// The steps with side effects. They only print what a real shop would ask of its payment and shipping services.

package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/microsoft/durabletask-go/task"
)

type Payment struct {
	// A real payment service charges and refunds each key at most once.
	Key    string `json:"key"`
	Amount int    `json:"amount"`
	Card   string `json:"card"`
}

type Parcel struct {
	Key  string `json:"key"`
	Item string `json:"item"`
}

var errCardDeclined = errors.New("CardDeclined")

func charge(ctx task.ActivityContext) (any, error) {
	var payment Payment
	if err := ctx.GetInput(&payment); err != nil {
		return nil, err
	}
	if _, err := os.Stat("bank-is-down"); err == nil {
		fmt.Println("The bank does not answer.")
		return nil, errors.New("the bank does not answer")
	}
	if payment.Card == "expired" {
		return nil, fmt.Errorf("%w: the card has expired", errCardDeclined)
	}
	fmt.Printf("Charged $%d.\n", payment.Amount)
	return nil, nil
}

// A real refund names the charge by its key. Without such a charge, it pays nothing, and blocks a late one.
func refund(ctx task.ActivityContext) (any, error) {
	var payment Payment
	if err := ctx.GetInput(&payment); err != nil {
		return nil, err
	}
	fmt.Printf("Refunded $%d.\n", payment.Amount)
	return nil, nil
}

func ship(ctx task.ActivityContext) (any, error) {
	var parcel Parcel
	if err := ctx.GetInput(&parcel); err != nil {
		return nil, err
	}
	fmt.Printf("Shipped the %s.\n", parcel.Item)
	return nil, nil
}
