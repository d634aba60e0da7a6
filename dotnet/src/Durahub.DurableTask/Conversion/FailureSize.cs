using Google.Protobuf.WellKnownTypes;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// Makes a failure fit the server's limit. The server would do this itself, but it would drop all properties, and with
/// them the serialized exception that a catch block needs.
/// </summary>
internal static class FailureSize
{
    private const int ShortestText = 128;

    public static P.TaskFailureDetails Fit(P.TaskFailureDetails failure, long limit)
    {
        // Each round shortens the original, so that a text has only one gap.
        P.TaskFailureDetails result = failure;
        for (long length = limit / 4; result.CalculateSize() > limit && length >= ShortestText; length /= 2)
        {
            result = failure.Clone();
            Shorten(result, (int)Math.Min(length, int.MaxValue));
        }

        return result;
    }

    private static void Shorten(P.TaskFailureDetails? failure, int length)
    {
        for (; failure is not null; failure = failure.InnerFailure)
        {
            failure.ErrorMessage = Shorten(failure.ErrorMessage, length);
            failure.StackTrace = failure.StackTrace is null ? null : Shorten(failure.StackTrace, length);
            IEnumerable<Value> values = failure.Properties.Values;
            foreach (Value value in values.SelectMany(it => it.StructValue?.Fields.Values ?? [it]).Where(it => it.HasStringValue))
            {
                value.StringValue = Shorten(value.StringValue, length);
            }
        }
    }

    /// <summary>Keeps both ends of a text. JSON stays valid, because only the strings in it become shorter.</summary>
    private static string Shorten(string text, int length)
    {
        if (text.Length <= length)
        {
            return text;
        }

        if (Json.TryParse(text) is { } json)
        {
            IEnumerable<JToken> parts = json is JContainer container ? container.Descendants() : [json];
            foreach (JValue value in parts.OfType<JValue>().Where(it => it.Type == JTokenType.String))
            {
                value.Value = Shorten((string)value!, length);
            }

            return Json.Serialize(json);
        }

        (int end, int start) = (length / 2, text.Length - (length / 2));
        end -= char.IsLowSurrogate(text[end]) ? 1 : 0;
        start += char.IsLowSurrogate(text[start]) ? 1 : 0;
        return $"{text[..end]} [{start - end} characters omitted] {text[start..]}";
    }
}
