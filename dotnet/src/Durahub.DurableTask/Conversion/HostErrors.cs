using DurableTask.Core.Exceptions;

namespace Durahub.DurableTask.Conversion;

/// <summary>Recognizes the errors that a Functions host reports for a function, although its code has not thrown them.</summary>
/// <remarks>
/// The app's own error may quote the host's message, for example that of a failed child. Such work would be repeated for
/// ever, so it is not enough that a message contains the text.
/// </remarks>
internal static class HostErrors
{
    /// <summary>Returns the error of the call of an orchestrator, or null. The extension blocks on this call, which wraps the error.</summary>
    public static P.TaskFailureDetails? OfOrchestrator(Exception? error) =>
        ExceptionText.Describe((error as OrchestrationFailureException)?.Details) is { ErrorType: "System.AggregateException" } wrapper
            ? wrapper.InnerFailure
            : null;

    /// <summary>A restart inside the process ends the language worker seconds before it stops the provider.</summary>
    public static bool IsMissingWorker(P.TaskFailureDetails error) => error is
    {
        ErrorType: "System.InvalidOperationException",
        ErrorMessage: "Did not find any initialized language workers",
    };

    /// <summary>Node's worker cannot import the app. The host keeps its former functions, and fails each call with this error.</summary>
    public static bool IsFailedLoad(P.TaskFailureDetails error) =>
        error.ErrorMessage.StartsWith("Worker was unable to load entry point", StringComparison.Ordinal);

    /// <summary>The host fails all running functions with this error, whichever of them has ended the language worker.</summary>
    public static bool IsCrash(P.TaskFailureDetails error) => error.ErrorType.EndsWith(".WorkerProcessExitException", StringComparison.Ordinal);

    /// <summary>Describes a turn that has met two crashes. The cause of the error has the worker's output, which can contain payloads.</summary>
    public static string DescribeCrash(P.TaskFailureDetails error) =>
        $"The language worker has crashed twice during this turn: {error.ErrorMessage}. The cause is this orchestrator, or another "
        + "function that ran at the same time. See the host's log.";
}
