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
        JToken? inner = exception.Field("InnerException");
        var failure = new P.TaskFailureDetails
        {
            ErrorType = type,
            ErrorMessage = string.IsNullOrWhiteSpace(message) ? "" : message,
            StackTrace = exception.Text("StackTraceString"),
            InnerFailure = Describe(inner),
        };
        return FromLanguageWorker(failure, inner.Text("Message") ?? "") ?? failure;
    }

    /// <summary>
    /// The Functions host wraps the error of Python or Node in an exception with a fixed text. The extension may wrap
    /// this again, with the message of the error as its own.
    /// </summary>
    private static P.TaskFailureDetails? FromLanguageWorker(P.TaskFailureDetails wrapper, string innerMessage)
    {
        Match own = WorkerError().Match(wrapper.ErrorMessage);
        Match error = own.Success ? own : WorkerError().Match(innerMessage);
        (string message, string stack) = (error.Groups["message"].Value, error.Groups["stack"].Value);
        if (!error.Success || !(own.Success || message.Trim() == wrapper.ErrorMessage.Trim()))
        {
            return null;
        }

        // Node has the type at the beginning of the stack, and Python at the beginning of the message.
        string type = error.Groups["type"].Value;
        if (TypeInStack().Match(stack) is { Success: true } node && stack.AsSpan(node.Length).StartsWith(message))
        {
            type = node.Groups["type"].Value;
        }
        else if (TypePrefix().Match(message) is { Success: true } python)
        {
            // Without any message, a server of 0.1.2 would not repeat the step in a rewind.
            (type, message) = (python.Groups["type"].Value, message.Length > python.Length ? message[python.Length..] : message);
        }

        return new P.TaskFailureDetails
        {
            ErrorType = type.Length > 0 ? type : wrapper.ErrorType,
            ErrorMessage = string.IsNullOrWhiteSpace(message) ? "" : message,
            StackTrace = stack,
        };
    }

    [GeneratedRegex(@"\AResult: Failure\r?\n(Type: (?<type>[^\r\n]*)\r?\n)?Exception: (?<message>.*?)\r?\nStack: (?<stack>.*)", RegexOptions.Singleline)]
    private static partial Regex WorkerError();

    [GeneratedRegex(@"\A(?<type>[A-Za-z_][\w.]*): ")]
    private static partial Regex TypePrefix();

    /// <summary>If the error has no message, the first frame follows its type.</summary>
    [GeneratedRegex(@"\A(?<type>[A-Za-z_][\w.]*)(: |(?=\r?\n +at ))")]
    private static partial Regex TypeInStack();
}
