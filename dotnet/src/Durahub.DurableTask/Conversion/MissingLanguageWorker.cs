using DurableTask.Core.Exceptions;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// Recognizes the error of a Functions host that has no language worker. A restart inside the process ends the language
/// worker seconds before it stops the provider. No code of the app has run, so the work can run again.
/// </summary>
/// <remarks>
/// The app's own error may quote the host's message, for example that of a failed child. Such work would be repeated for
/// ever, so the type and the whole message must match.
/// </remarks>
internal static class MissingLanguageWorker
{
    /// <summary>Checks the failure of an activity.</summary>
    public static bool IsCauseOf(P.TaskFailureDetails? failure) => failure is
    {
        ErrorType: "System.InvalidOperationException",
        ErrorMessage: "Did not find any initialized language workers",
    };

    /// <summary>Checks the error of an orchestrator. The extension blocks on the call, which wraps the host's error.</summary>
    public static bool IsCauseOf(Exception? error) =>
        ExceptionText.Describe((error as OrchestrationFailureException)?.Details) is { ErrorType: "System.AggregateException" } wrapper
        && IsCauseOf(wrapper.InnerFailure);
}
