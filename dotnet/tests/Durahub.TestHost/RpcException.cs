namespace Microsoft.Azure.WebJobs.Script.Workers.Rpc;

/// <summary>The Functions host's exception for an error that a language worker reports. The extension knows its full name.</summary>
internal sealed class RpcException(string message, string stack) : Exception($"Result: Failure\nException: {message}\nStack: {stack}")
{
    public string RemoteMessage { get; } = message;
}
