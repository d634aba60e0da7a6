using DurableTask.Core;
using Durahub.DurableTask.Conversion;

namespace Durahub.Tests;

/// <summary>The conversion of failures to the protocol and back.</summary>
public sealed class FailureTests
{
    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void A_failure_keeps_whether_a_retry_policy_may_repeat_it(bool isNonRetriable)
    {
        var details = new FailureDetails("Declined", "The card is declined.", null, null, isNonRetriable);
        var stored = new Failure(details.ErrorMessage, null, details).ToProto(limit: 1 << 20);
        Assert.Equal(isNonRetriable, stored.IsNonRetriable);
        Assert.Equal(isNonRetriable, Failure.From(stored, isClassic: false).Structured?.IsNonRetriable);
    }

    /// <summary>A repair repeats a step if the orchestration's error contains the step's message, even if that is only a space.</summary>
    [Fact]
    public void A_blank_message_is_stored_as_none_and_replays_as_it_was()
    {
        var failure = new Failure("Activity function 'Pay' failed:  ", """{"ClassName": "System.Exception", "Message": " "}""", null);
        var stored = failure.ToProto(limit: 1 << 20);
        Assert.Equal("", stored.ErrorMessage);
        Assert.Equal(failure, Failure.From(stored, isClassic: true));
    }

    [Fact]
    public void A_Python_error_without_a_message_keeps_a_text_that_a_rewind_can_find()
    {
        var failure = new Failure("Activity function 'Pay' failed: TimeoutError: ", """
            {"ClassName": "System.Exception", "Message": "TimeoutError: ",
             "InnerException": {"$type": "RpcException", "Message": "Result: Failure\nException: TimeoutError: \nStack: "}}
            """, null);
        var stored = failure.ToProto(limit: 1 << 20);
        Assert.Equal(("TimeoutError", "TimeoutError: "), (stored.ErrorType, stored.ErrorMessage));
        Assert.Equal(failure, Failure.From(stored, isClassic: true));
    }

    [Fact]
    public void A_Node_error_without_a_message_keeps_its_type()
    {
        var failure = new Failure("Activity function 'Pay' failed:  ", """
            {"ClassName": "System.Exception", "Message": " ",
             "InnerException": {"$type": "RpcException", "Message": "Result: Failure\nException: \nStack: CardDeclined\n    at pay (app.mjs:1:1)"}}
            """, null);
        var stored = failure.ToProto(limit: 1 << 20);
        Assert.Equal(("CardDeclined", ""), (stored.ErrorType, stored.ErrorMessage));
        Assert.Equal(failure, Failure.From(stored, isClassic: true));
    }

    [Fact]
    public void A_cause_from_the_message_does_not_reach_a_replay()
    {
        var failure = new Failure(
            "Orchestrator function 'Order' failed: Activity function 'Pay' failed: no \n {\"ClassName\":\"Declined\",\"Message\":\"no\"}", "Message: …", null);
        var stored = failure.ToProto(limit: 1 << 20);
        Assert.Equal("Declined", stored.InnerFailure?.ErrorType);
        Assert.Equal(failure, Failure.From(stored, isClassic: true));
    }
}
