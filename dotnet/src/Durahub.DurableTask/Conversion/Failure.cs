using DurableTask.Core;
using DurableTask.Core.Exceptions;
using DurableTask.Core.Serializing;
using Google.Protobuf.WellKnownTypes;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// A failure in the three forms that DTFx has. Libraries read different ones, and some change their behaviour when a form
/// appears or is missing. So each form comes back exactly as it was: a reserved property of the protocol's failure holds
/// the two texts, and says whether the other fields were derived from them.
/// </summary>
/// <param name="Reason">The message.</param>
/// <param name="Details">Usually a serialized exception.</param>
/// <param name="Structured">The form of the newer libraries.</param>
internal sealed record Failure(string? Reason, string? Details, FailureDetails? Structured)
{
    private const string Reserved = "durahub.dtfx";

    /// <summary>A cause that DTFx has left out of <see cref="Structured"/>. Only the server sees it.</summary>
    public FailureDetails? AddedCause { get; init; }

    /// <summary>Converts a failure of the protocol.</summary>
    /// <param name="failure">The failure.</param>
    /// <param name="isClassic">Whether the reader is a library of the extension's classic mode.</param>
    public static Failure From(P.TaskFailureDetails? failure, bool isClassic)
    {
        failure ??= new P.TaskFailureDetails();
        if (failure.Properties.GetValueOrDefault(Reserved)?.StructValue?.Fields is { } fields)
        {
            if (fields.ContainsKey("addedCause"))
            {
                failure = failure.Clone();
                failure.InnerFailure = null;
            }

            return new Failure(
                fields.GetValueOrDefault("reason")?.StringValue,
                fields.GetValueOrDefault("details")?.StringValue,
                fields.ContainsKey("derived") ? null : ToCore(failure));
        }

        // The server or another SDK has made this failure. The server marks its own as not retriable. With this mark, DTFx
        // would stop a retry for which Python then waits for ever.
#pragma warning disable CA2201 // The exception is only serialized, and no more specific type fits all such failures.
        string details = JsonDataConverter.Default.Serialize(new Exception(failure.ErrorMessage));
#pragma warning restore CA2201
        return new Failure(failure.ErrorMessage, details, isClassic ? null : ToCore(failure));
    }

    /// <summary>Creates the failure of an entity operation from its reply, and keeps the reply.</summary>
    public static P.TaskFailureDetails FromReply(string text, JToken reply, long limit)
    {
        string? result = reply.Text("result");

        // Node encodes its message as JSON.
        string message = (string?)(Json.TryParse(result) as JValue) ?? result ?? "";
        P.TaskFailureDetails failure = ToProto(reply.Field("failureDetails")?.ToObject<FailureDetails>(Newtonsoft.Json.JsonSerializer.Create()))
            ?? ExceptionText.Describe(result)
            ?? new P.TaskFailureDetails
            {
                // A Node orchestrator passes this message on unchanged. Only the same type keeps the server from holding it.
                ErrorType = OrchestratorMessage.TypeOf(message) ?? reply.Text("exceptionType")?.Split(',')[0] ?? "",
                ErrorMessage = message,
            };
        failure.Properties[Reserved] = Value.ForStruct(new Struct { Fields = { ["reply"] = Value.ForString(text) } });
        return FailureSize.Fit(failure, limit);
    }

    /// <summary>Returns the reply of an entity operation that has failed.</summary>
    public static string ToReply(P.TaskFailureDetails failure, bool isClassic)
    {
        if (failure.Properties.GetValueOrDefault(Reserved)?.StructValue?.Fields.GetValueOrDefault("reply") is { } kept)
        {
            return kept.StringValue;
        }

        // Python decodes the result as JSON, also that of a failure.
        var reply = new JObject { ["result"] = Json.Serialize(failure.ErrorMessage), ["exceptionType"] = failure.ErrorType };
        if (!isClassic)
        {
            reply["failureDetails"] = Json.Parse(Json.Serialize(ToCore(failure)));
        }

        return Json.Serialize(reply);
    }

    /// <summary>Creates a failure of the provider itself.</summary>
    public static P.TaskFailureDetails Unconvertible(string what, Exception error) => new()
    {
        ErrorType = "DurahubUnconvertible",
        ErrorMessage = $"The provider cannot convert {what}: {error.Message}",
        IsNonRetriable = true,
    };

    /// <summary>Converts to a failure of the protocol.</summary>
    /// <param name="limit">The server's limit for a payload, in bytes.</param>
    /// <param name="cause">The exception, if DTFx still has it. It may say more than the three forms.</param>
    public P.TaskFailureDetails ToProto(long limit, Exception? cause = null)
    {
        var kept = new Struct();
        if (Reason is not null)
        {
            kept.Fields["reason"] = Value.ForString(Reason);
        }

        if (Details is not null)
        {
            kept.Fields["details"] = Value.ForString(Details);
        }

        if (Structured is null)
        {
            kept.Fields["derived"] = Value.ForBool(true);
        }

        P.TaskFailureDetails failure = ToProto(Structured) ?? Derive(cause);
        if (AddedCause is not null && failure.InnerFailure is null)
        {
            failure.InnerFailure = ToProto(AddedCause);
            kept.Fields["addedCause"] = Value.ForBool(true);
        }

        failure.Properties[Reserved] = Value.ForStruct(kept);
        return FailureSize.Fit(failure, limit);
    }

    private static P.TaskFailureDetails? ToProto(FailureDetails? details)
    {
        if (details is null)
        {
            return null;
        }

        var failure = new P.TaskFailureDetails
        {
            ErrorType = details.ErrorType ?? "",
            ErrorMessage = details.ErrorMessage ?? "",
            StackTrace = details.StackTrace,
            InnerFailure = ToProto(details.InnerFailure),
            IsNonRetriable = details.IsNonRetriable,
        };
        foreach ((string key, object? value) in details.Properties ?? new Dictionary<string, object?>())
        {
            failure.Properties[key] = FailureProperties.ToProto(value);
        }

        return failure;
    }

    private static FailureDetails ToCore(P.TaskFailureDetails failure)
    {
        var properties = failure.Properties
            .Where(it => it.Key != Reserved)
            .ToDictionary(it => it.Key, it => FailureProperties.ToCore(it.Value));
        return new FailureDetails(
            failure.ErrorType,
            failure.ErrorMessage,
            failure.StackTrace,
            failure.InnerFailure is null ? null : ToCore(failure.InnerFailure),
            failure.IsNonRetriable,
            properties.Count == 0 ? null : properties);
    }

    /// <summary>The server recognizes non-determinism by the type. A parent that fails with such a child has another.</summary>
    private P.TaskFailureDetails Derive(Exception? cause) =>
        ExceptionText.Describe((cause as OrchestrationFailureException)?.Details ?? Details)
        ?? OrchestratorMessage.TypeErrorIn(Reason)
        ?? new P.TaskFailureDetails
        {
            ErrorType = (cause?.GetType() ?? typeof(TaskFailureException)).FullName,
            ErrorMessage = Reason ?? "",
            InnerFailure = OrchestratorMessage.CauseIn(Reason),
        };
}
