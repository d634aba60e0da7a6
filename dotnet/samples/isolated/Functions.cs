using Microsoft.Azure.Functions.Worker;
using Microsoft.Azure.Functions.Worker.Http;
using Microsoft.DurableTask;
using Microsoft.DurableTask.Client;

namespace Greetings;

public static class Functions
{
    // The answer contains the key of the management API. Use AuthorizationLevel.Function before others can reach the app.
    [Function(nameof(Start))]
    public static async Task<HttpResponseData> Start(
        [HttpTrigger(AuthorizationLevel.Anonymous, "post", Route = "greet/{name}")] HttpRequestData request,
        [DurableClient] DurableTaskClient client,
        string name)
    {
        string instanceId = await client.ScheduleNewOrchestrationInstanceAsync(nameof(Greet), input: name);
        return await client.CreateCheckStatusResponseAsync(request, instanceId);
    }

    [Function(nameof(Greet))]
    public static Task<string> Greet([OrchestrationTrigger] TaskOrchestrationContext context) =>
        context.CallActivityAsync<string>(nameof(SayHello), context.GetInput<string>());

    [Function(nameof(SayHello))]
    public static string SayHello([ActivityTrigger] string name) => $"Hello, {name}!";
}
