namespace Durahub.DurableTask.Connection;

/// <summary>A call has reached no node, so it is safe to repeat. gRPC reports this type as <c>UNAVAILABLE</c>.</summary>
internal sealed class NotSentException(string message, Exception? innerException = null)
    : IOException(message, innerException);
