using Durahub.DurableTask.Connection;
using Grpc.Core;

namespace Durahub.DurableTask;

/// <summary>A call could not reach Durahub, or Durahub has refused it. The message says what to do.</summary>
public sealed class DurahubException : Exception
{
    /// <summary>Creates an exception.</summary>
    /// <param name="message">The problem and its remedy.</param>
    /// <param name="innerException">The cause, if there is one.</param>
    public DurahubException(string message, Exception? innerException = null)
        : base(message, innerException)
    {
    }

    internal bool MayBeExecuted { get; init; }

    /// <summary>Returns why Durahub has refused a call, for example <c>TASK_HUB_FROZEN</c>.</summary>
    /// <param name="exception">An exception of any type that the call has thrown.</param>
    /// <returns>
    /// The server's reason, or null if it states none. <c>OUTCOME_UNKNOWN</c> if the message says that the call may
    /// have been executed.
    /// </returns>
    public static string? ReasonOf(Exception? exception) => exception switch
    {
        null => null,
        DurahubException { MayBeExecuted: true } => "OUTCOME_UNKNOWN",
        RpcException error => error.Reason(),
        _ => ReasonOf(exception.InnerException),
    };
}
