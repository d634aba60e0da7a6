using System.Text.RegularExpressions;

namespace Durahub.DurableTask.Conversion;

/// <summary>Reads the error of an orchestrator in Node or Python. Their libraries send only its message.</summary>
internal static partial class OrchestratorMessage
{
    /// <summary>Returns the orchestrator's own <c>TypeError</c>. Returns null for any other error.</summary>
    public static P.TaskFailureDetails? TypeErrorIn(string? reason) =>
        OwnMessage().Match(reason ?? "").Groups["message"].Value is var message && TypeOf(message) is { } type
            ? new() { ErrorType = type, ErrorMessage = message }
            : null;

    /// <summary>
    /// Returns the type that a message of V8 implies, or null. A hold retries such an error, so a sentence that merely
    /// contains these words must not match.
    /// </summary>
    public static string? TypeOf(string message) => V8TypeError().IsMatch(message) ? "TypeError" : null;

    /// <summary>Returns the error of the first step that the message quotes, also through children. Otherwise returns null.</summary>
    public static P.TaskFailureDetails? CauseIn(string? reason) => StepDetails().Matches(reason ?? "")
        .Select(it => ExceptionText.Describe(it.Groups["details"].Value))
        .FirstOrDefault(it => it is not null);

    /// <summary>Both libraries append the serialized exception of a failed step to its message, on a line of its own.</summary>
    [GeneratedRegex(@" \n (?<details>\{.*\})")]
    private static partial Regex StepDetails();

    /// <summary>The error of an activity or a child has several lines.</summary>
    [GeneratedRegex(@"\AOrchestrator function '[^']*' failed: (?<message>.*)\z")]
    private static partial Regex OwnMessage();

    [GeneratedRegex("""
        \A( Cannot\ (read|set)\ properties\ of\ (null|undefined)(\ \((reading|setting)\ '.*'\))?
          | Cannot\ destructure\ property\ '.*'\ of\ '.*'\ as\ it\ is\ (null|undefined)\.
          | (\S|\(intermediate\ value\))+\ is\ not\ (iterable|a\ function(\ or\ its\ return\ value\ is\ not\ iterable)?)
          | .+\ is\ not\ iterable\ \(cannot\ read\ property\ Symbol\(Symbol\.iterator\)\)
        )\z
        """, RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex V8TypeError();
}
