using Microsoft.AspNetCore.Http;
using Microsoft.AspNetCore.Mvc;
using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Microsoft.Azure.WebJobs.Extensions.Http;

namespace Greetings;

public static class Functions
{
    // The answer contains the key of the management API. Use AuthorizationLevel.Function before others can reach the app.
    [FunctionName(nameof(Start))]
    public static async Task<IActionResult> Start(
        [HttpTrigger(AuthorizationLevel.Anonymous, "post", Route = "greet/{name}")] HttpRequest request,
        [DurableClient] IDurableOrchestrationClient client,
        string name)
    {
        string instanceId = await client.StartNewAsync(nameof(Greet), instanceId: null, input: name);
        return client.CreateCheckStatusResponse(request, instanceId);
    }

    [FunctionName(nameof(Greet))]
    public static Task<string> Greet([OrchestrationTrigger] IDurableOrchestrationContext context) =>
        context.CallActivityAsync<string>(nameof(SayHello), context.GetInput<string>());

    [FunctionName(nameof(SayHello))]
    public static string SayHello([ActivityTrigger] string name) => $"Hello, {name}!";
}
