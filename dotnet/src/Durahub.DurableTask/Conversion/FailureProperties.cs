using System.Collections;
using System.Globalization;
using Google.Protobuf.WellKnownTypes;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>Converts the properties of an exception. Times have the same prefixes as in Microsoft's SDKs.</summary>
internal static class FailureProperties
{
    /// <summary>The server drops deeper properties. The limit also ends the conversion of a cyclic one.</summary>
    private const int DepthLimit = 10;

    public static Value ToProto(object? value, int depth = 1) => value switch
    {
        null => Value.ForNull(),
        _ when depth > DepthLimit => Value.ForNull(),
        JValue json => ToProto(json.Value, depth),
        string text => Value.ForString(text),
        bool flag => Value.ForBool(flag),
        byte or sbyte or short or ushort or int or uint or long or ulong or float or double or decimal =>
            Value.ForNumber(Convert.ToDouble(value, CultureInfo.InvariantCulture)),
        DateTime time => Value.ForString($"dt:{time:O}"),
        DateTimeOffset time => Value.ForString($"dto:{time:O}"),
        JObject json => ToStruct(json.Properties().Select(it => (it.Name, (object?)it.Value)), depth),
        IDictionary map => ToStruct(map.Keys.Cast<object>().Select(key => ($"{key}", map[key])), depth),
        IEnumerable list => Value.ForList([.. list.Cast<object?>().Select(it => ToProto(it, depth + 1))]),
        _ => Value.ForString(Convert.ToString(value, CultureInfo.InvariantCulture) ?? ""),
    };

    public static object? ToCore(Value value) => value.KindCase switch
    {
        Value.KindOneofCase.StringValue => ToTimeOrText(value.StringValue),
        Value.KindOneofCase.BoolValue => value.BoolValue,
        Value.KindOneofCase.NumberValue => value.NumberValue,
        Value.KindOneofCase.StructValue => value.StructValue.Fields.ToDictionary(it => it.Key, it => ToCore(it.Value)),
        Value.KindOneofCase.ListValue => value.ListValue.Values.Select(ToCore).ToList(),
        _ => null,
    };

    private static Value ToStruct(IEnumerable<(string Key, object? Value)> fields, int depth)
    {
        var result = new Struct();
        foreach ((string key, object? value) in fields)
        {
            result.Fields[key] = ToProto(value, depth + 1);
        }

        return Value.ForStruct(result);
    }

    private static object ToTimeOrText(string text) => text.Split(':', 2) switch
    {
        ["dt", var rest] when DateTime.TryParseExact(rest, "O", null, DateTimeStyles.RoundtripKind, out DateTime time) => time,
        ["dto", var rest] when DateTimeOffset.TryParseExact(rest, "O", null, DateTimeStyles.None, out DateTimeOffset time) => time,
        _ => text,
    };
}
