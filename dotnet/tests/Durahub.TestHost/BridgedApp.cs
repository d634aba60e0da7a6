using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;

namespace Durahub.TestHost;

/// <summary>One stub for each function of the Python or Node app, as the Functions host generates them.</summary>
public static class BridgedApp
{
    public static Bridge Bridge { get; set; } = null!;

    [NoAutomaticTrigger]
    public static async Task Client([DurableClient] string binding) => App.ClientResult = await Bridge.CallAsync(nameof(Client), binding);

    // The stub must block, because it runs on the thread of DTFx. `.Result` would wrap the error, which contains the actions.
    [FunctionName(nameof(Scenario))]
    public static string Scenario([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(Scenario), history).GetAwaiter().GetResult();

    /// <summary>Only the Python app has this orchestrator.</summary>
    [FunctionName(nameof(Mirror))]
    public static string Mirror([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(Mirror), history).GetAwaiter().GetResult();

    [FunctionName(nameof(Interpret))]
    public static string Interpret([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(Interpret), history).GetAwaiter().GetResult();

    [FunctionName(nameof(Order))]
    public static string Order([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(Order), history).GetAwaiter().GetResult();

    [FunctionName(nameof(Refund))]
    public static string Refund([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(Refund), history).GetAwaiter().GetResult();

    [FunctionName(nameof(UndoOrder))]
    public static string UndoOrder([OrchestrationTrigger] string history) =>
        Bridge.CallAsync(nameof(UndoOrder), history).GetAwaiter().GetResult();

    [FunctionName(nameof(Counter))]
    public static async Task<JObject> Counter([EntityTrigger] string batch) => (JObject)await CallAsync(nameof(Counter), batch);

    [FunctionName(nameof(Echo))]
    public static Task<JToken> Echo([ActivityTrigger] string input) => CallAsync(nameof(Echo), input);

    /// <summary>The result of a charge and of its refund is the value that the app's code has received.</summary>
    [FunctionName(nameof(Charge))]
    public static Task<JToken> Charge([ActivityTrigger] string input) => Echo(input);

    [FunctionName(nameof(RefundCharge))]
    public static Task<JToken> RefundCharge([ActivityTrigger] string input) => Echo(input);

    [FunctionName(nameof(Flaky))]
    public static Task<JToken> Flaky([ActivityTrigger] string input)
    {
        App.CountAttempt((string)JObject.Parse(input)["key"]!);
        return CallAsync(nameof(Flaky), input);
    }

    [FunctionName(nameof(Pay))]
    public static Task<JToken> Pay([ActivityTrigger] string input) => CallAsync(nameof(Pay), input);

    /// <summary>The host keeps the books. The app only throws the error, so that it has the form of its language.</summary>
    [FunctionName(nameof(Book))]
    public static async Task<JToken> Book([ActivityTrigger] string input)
    {
        try
        {
            return await App.Books.BookAsync(JsonConvert.DeserializeObject<Booking>(input)!);
        }
        catch (IOException error)
        {
            return await Refuse(JsonConvert.SerializeObject(error.Message));
        }
    }

    [FunctionName(nameof(Refuse))]
    public static Task<JToken> Refuse([ActivityTrigger] string input) => CallAsync(nameof(Refuse), input);

    /// <summary>Only the Node app has this activity.</summary>
    [FunctionName(nameof(Stumble))]
    public static Task<JToken> Stumble([ActivityTrigger] string input) => CallAsync(nameof(Stumble), input);

    internal static async Task<JToken> CallAsync(string name, string? input)
    {
        using var reader = new JsonTextReader(new StringReader(await Bridge.CallAsync(name, input ?? "null")));
        reader.DateParseHandling = DateParseHandling.None;
        return await JToken.LoadAsync(reader);
    }
}
