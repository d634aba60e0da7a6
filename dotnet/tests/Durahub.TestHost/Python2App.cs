using Microsoft.Azure.WebJobs;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;
using Newtonsoft.Json.Linq;

namespace Durahub.TestHost;

/// <summary>
/// The stubs for the library 2.0 for Python. Each of its bindings asks for the extension's gRPC mode, in which orchestrators and
/// entities take and return protobuf.
/// </summary>
public static class Python2App
{
    private const string HttpChild = "BuiltIn__HttpPollOrchestrator";
    private const string HttpActivity = "BuiltIn__HttpActivity";

    private static Bridge Bridge => BridgedApp.Bridge;

    [NoAutomaticTrigger]
    public static Task Client([DurableClient(DurableRequiresGrpc = true)] string binding) => BridgedApp.Client(binding);

    [FunctionName(nameof(Scenario))]
    public static Task<string> Scenario([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(nameof(Scenario), request);

    [FunctionName(nameof(Mirror))]
    public static Task<string> Mirror([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(nameof(Mirror), request);

    [FunctionName(nameof(Order))]
    public static Task<string> Order([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(nameof(Order), request);

    [FunctionName(nameof(Refund))]
    public static Task<string> Refund([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(nameof(Refund), request);

    [FunctionName(nameof(UndoOrder))]
    public static Task<string> UndoOrder([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(nameof(UndoOrder), request);

    /// <summary>The library adds this orchestrator and the next activity to each app, for <c>call_http</c>.</summary>
    [FunctionName(HttpChild)]
    public static Task<string> PollHttp([OrchestrationTrigger(DurableRequiresGrpc = true)] string request) => Bridge.CallAsync(HttpChild, request);

    [FunctionName(HttpActivity)]
    public static Task<JToken> SendHttp([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.CallAsync(HttpActivity, input);

    [FunctionName(nameof(Counter))]
    public static Task<string> Counter([EntityTrigger(DurableRequiresGrpc = true)] string batch) => Bridge.CallAsync(nameof(Counter), batch);

    [FunctionName(nameof(Echo))]
    public static Task<JToken> Echo([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.Echo(input);

    [FunctionName(nameof(Charge))]
    public static Task<JToken> Charge([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.Charge(input);

    [FunctionName(nameof(RefundCharge))]
    public static Task<JToken> RefundCharge([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.RefundCharge(input);

    [FunctionName(nameof(Flaky))]
    public static Task<JToken> Flaky([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.Flaky(input);

    [FunctionName(nameof(Pay))]
    public static Task<JToken> Pay([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.Pay(input);

    [FunctionName(nameof(Book))]
    public static Task<JToken> Book([ActivityTrigger(DurableRequiresGrpc = true)] string input) => BridgedApp.Book(input);
}
