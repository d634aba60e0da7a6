using System.Text.RegularExpressions;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// Finds the type and the message of an error that DTFx reports only as text. The dashboard groups failures by them. A
/// rewind repeats a step only if the orchestration's error contains the step's message.
/// </summary>
internal static partial class ExceptionText
{
    /// <summary>Reads a serialized exception as plain JSON, so that no type is loaded. Returns null for other text.</summary>
    public static P.TaskFailureDetails? Describe(string? serialized) => Describe(Json.TryParse(serialized));

    private static P.TaskFailureDetails? Describe(JToken? exception)
    {
        string? type = exception.Text("ClassName") ?? exception.Text("$type")?.Split(',')[0];
        if (type is null)
        {
            return null;
        }

        // The extension turns an empty message of Node into a space, which nearly each error of an orchestration contains.
        string? message = exception.Text("Message");
        var failure = new P.TaskFailureDetails
        {
            ErrorType = type,
            ErrorMessage = string.IsNullOrWhiteSpace(message) ? "" : message,
            StackTrace = exception.Text("StackTraceString"),
            InnerFailure = Describe(exception.Field("InnerException")),
        };
        return FromLanguageWorker(failure) ?? failure;
    }

    /// <summary>
    /// The Functions host wraps the error of Python or Node in an exception with a fixed text. The extension may wrap
    /// this again, with the first line of the error as its message.
    /// </summary>
    private static P.TaskFailureDetails? FromLanguageWorker(P.TaskFailureDetails wrapper)
    {
        Match own = WorkerError().Match(wrapper.ErrorMessage);
        Match error = own.Success ? own : WorkerError().Match(wrapper.InnerFailure?.ErrorMessage ?? "");
        string stack = error.Groups["stack"].Value;
        string message = own.Success ? error.Groups["message"].Value : wrapper.ErrorMessage.Trim();
        if (!error.Success || !error.Groups["message"].Value.StartsWith(message, StringComparison.Ordinal))
        {
            return null;
        }

        // Node has the type at the beginning of the stack, and Python at the beginning of the message.
        string type = error.Groups["type"].Value;
        if (TypePrefix().Match(stack) is { Success: true } node && stack.AsSpan(node.Length).StartsWith(message))
        {
            type = node.Groups["type"].Value;
        }
        else if (TypePrefix().Match(message) is { Success: true } python)
        {
            (type, message) = (python.Groups["type"].Value, message[python.Length..]);
        }

        return new P.TaskFailureDetails
        {
            ErrorType = type.Length > 0 ? type : wrapper.ErrorType,
            ErrorMessage = message,
            StackTrace = stack,
        };
    }

    [GeneratedRegex(@"\AResult: Failure\r?\n(Type: (?<type>[^\r\n]*)\r?\n)?Exception: (?<message>.*?)\r?\nStack: (?<stack>.*)", RegexOptions.Singleline)]
    private static partial Regex WorkerError();

    [GeneratedRegex(@"\A(?<type>[A-Za-z_][\w.]*): ")]
    private static partial Regex TypePrefix();
}
