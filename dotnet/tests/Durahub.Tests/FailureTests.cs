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
}
