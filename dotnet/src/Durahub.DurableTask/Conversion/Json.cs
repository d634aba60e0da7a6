using System.Globalization;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>Reads and writes JSON without the app's global settings, and without changing any text.</summary>
internal static class Json
{
    /// <summary>By default, Newtonsoft would rewrite each string that looks like a date, even the key of an entity.</summary>
    public static JToken Parse(string text)
    {
        using var reader = new JsonTextReader(new StringReader(text)) { DateParseHandling = DateParseHandling.None, MaxDepth = 256 };
        return JToken.Load(reader);
    }

    /// <summary>Returns null if the text is not a JSON object or a JSON string.</summary>
    public static JToken? TryParse(string? text)
    {
        try
        {
            return text is ['{', .., '}'] or ['"', .., '"'] ? Parse(text) : null;
        }
        catch (JsonException)
        {
            return null;
        }
    }

    public static string Serialize(object value)
    {
        using var writer = new StringWriter(CultureInfo.InvariantCulture);
        JsonSerializer.Create().Serialize(writer, value);
        return writer.ToString();
    }

    public static T? Deserialize<T>(string text) => (T?)Deserialize(text, typeof(T));

    public static object? Deserialize(string text, Type type)
    {
        using var reader = new JsonTextReader(new StringReader(text));
        return JsonSerializer.Create().Deserialize(reader, type);
    }

    /// <summary>Returns null if the field is missing or null. An app's serializer may have changed the case of its name.</summary>
    public static JToken? Field(this JToken? json, string name) =>
        (json as JObject)?.GetValue(name, StringComparison.OrdinalIgnoreCase) is { Type: not JTokenType.Null } value ? value : null;

    public static string? Text(this JToken? json, string name) => (string?)(json.Field(name) as JValue);

    /// <summary>With <c>TypeNameHandling.All</c>, an array is an object with the field <c>$values</c>.</summary>
    public static JArray? List(this JToken? json, string name) =>
        json.Field(name) as JArray ?? json.Field(name).Field("$values") as JArray;
}
