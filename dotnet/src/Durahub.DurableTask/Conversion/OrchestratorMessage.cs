using System.Text.RegularExpressions;

namespace Durahub.DurableTask.Conversion;

/// <summary>Reads the error of an orchestrator in Node or Python. Their libraries send only its message.</summary>
internal static partial class OrchestratorMessage
{
    /// <summary>Returns the error of the first step that the message quotes, also through children. Otherwise returns null.</summary>
    public static P.TaskFailureDetails? CauseIn(string? reason) => StepDetails().Matches(reason ?? "")
        .Select(it => ExceptionText.Describe(it.Groups["details"].Value))
        .FirstOrDefault(it => it is not null);

    /// <summary>Both libraries append the serialized exception of a failed step to its message, on a line of its own.</summary>
    [GeneratedRegex(@" \n (?<details>\{.*\})")]
    private static partial Regex StepDetails();
}
