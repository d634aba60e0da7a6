using System.Globalization;
using DurableTask.Core;
using DurableTask.Core.History;
using DurableTask.Core.Serializing;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;

namespace Durahub.DurableTask.Conversion;

/// <summary>
/// The extension writes and reads entity messages with the JSON settings of an in-process app. With snake case, for example,
/// a reply has the field <c>exception_type</c>. This class translates between that format and the standard one. It reads a
/// message into the extension's own type, so each setting means what it means to the extension.
/// </summary>
/// <param name="settings">The app's settings.</param>
/// <param name="findType">Returns an internal type of the extension by its name.</param>
internal sealed class AppFormat(JsonSerializerSettings settings, Func<string, Type> findType)
{
    private readonly JsonDataConverter app = new(settings);
    private readonly Type request = findType("RequestMessage");
    private readonly Type release = findType("ReleaseMessage");
    private readonly Type reply = findType("ResponseMessage");
    private readonly Type state = findType("SchedulerState");

    public string WriteRequest(string standard) => Write(standard, request);

    public string WriteReply(string standard) => Write(standard, reply);

    public string WriteState(string standard) => Write(standard, state);

    public string ReadReply(string text) => Read(text, reply);

    public string ReadState(string text) => Read(text, state);

    /// <summary>Translates a message to an entity. Returns any other message unchanged.</summary>
    public TaskMessage ReadMessage(TaskMessage message)
    {
        if (message.Event is not EventRaisedEvent raised || !EntityMessages.IsEntity(message.OrchestrationInstance.InstanceId))
        {
            return message;
        }

        string input = raised.Name?.Split('@') switch
        {
            [EntityMessages.OperationEvent] => Read(raised.Input, request),
            [EntityMessages.OperationEvent, var time] => WithDueTime(Read(raised.Input, request), time),
            [EntityMessages.ReleaseEvent] => Read(raised.Input, release),
            _ => raised.Input,
        };
        return new TaskMessage
        {
            OrchestrationInstance = message.OrchestrationInstance,
            Event = new EventRaisedEvent(raised.EventId, input) { Name = raised.Name, ParentTraceContext = raised.ParentTraceContext },
        };
    }

    /// <summary>The app's format may leave out the hour or the time zone. The name of the event has the whole time.</summary>
    private static string WithDueTime(string standard, string time)
    {
        JToken message = Json.Parse(standard);
        message["due"] = DateTime.Parse(time, CultureInfo.InvariantCulture, DateTimeStyles.RoundtripKind);
        return Json.Serialize(message);
    }

    private string Read(string text, Type type) => Json.Serialize(app.Deserialize(text, type));

    private string Write(string standard, Type type) => app.Serialize(Json.Deserialize(standard, type));
}
