import { app } from "@azure/functions";
import df from "durable-functions";

app.http("start", {
  route: "greet/{name}",
  methods: ["POST"],
  // The answer contains the key of the management API. Use "function" before others can reach the app.
  authLevel: "anonymous",
  extraInputs: [df.input.durableClient()],
  handler: async (request, context) => {
    const client = df.getClient(context);
    const instanceId = await client.startNew("greet", { input: request.params.name });
    return client.createCheckStatusResponse(request, instanceId);
  },
});

df.app.orchestration("greet", function* (context) {
  return yield context.df.callActivity("sayHello", context.df.getInput());
});

df.app.activity("sayHello", { handler: (name) => `Hello, ${name}!` });
