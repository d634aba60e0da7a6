// The steps with side effects. They only print what a real shop would ask of its payment and shipping services.

import { existsSync } from "node:fs";
import type { ActivityContext } from "@microsoft/durabletask-js";

export interface Payment {
  /** A real payment service charges and refunds each key at most once. */
  key: string;
  amount: number;
  card: string;
}

export interface Parcel {
  key: string;
  item: string;
}

export class CardDeclined extends Error {
  name = "CardDeclined";
}

export async function charge(ctx: ActivityContext, payment: Payment): Promise<void> {
  if (existsSync("bank-is-down")) {
    console.log("The bank does not answer.");
    throw new Error("the bank does not answer");
  }
  if (payment.card === "expired") {
    throw new CardDeclined("the card has expired");
  }
  console.log(`Charged $${payment.amount}.`);
}

/** A real refund names the charge by its key. Without such a charge, it pays nothing, and blocks a late one. */
export async function refund(ctx: ActivityContext, payment: Payment): Promise<void> {
  console.log(`Refunded $${payment.amount}.`);
}

export async function ship(ctx: ActivityContext, parcel: Parcel): Promise<void> {
  console.log(`Shipped the ${parcel.item}.`);
}
