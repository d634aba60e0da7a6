using DurableTask.Core;
using DurableTask.Core.Exceptions;
using Durahub.DurableTask;
using Durahub.Tests.Functions;

namespace Durahub.Tests.Repairs;

/// <summary>
/// Repairs and compensations of orders. These apps report no end while a step is open, so code that has given a step up
/// looks like code that still waits for it. Each kind of app also words the error of a step in its own way.
/// </summary>
public sealed class RepairTests(Shop.Fixture shops) : IClassFixture<Shop.Fixture>
{
    public static TheoryData<string> FunctionsApps => ["in-process", "isolated", "python", "python2", "node"];

    public static TheoryData<string> Apps => ["dtfx", "in-process", "isolated", "python", "node"];

    [Theory]
    [MemberData(nameof(Apps))]
    [InlineData("python2")]
    public async Task A_repair_does_not_pay_an_order_that_was_cancelled_after_its_failure(string app)
    {
        const string Id = "cancellable";
        Shop shop = await shops.OfAsync(app);
        await shop.FailPaymentAsync(Id);
        await shop.RaiseAsync(Id, "Cancel");

        string answer = await RepairWithoutEffectAsync(shop, Id, "reserve");
        Assert.Matches("needs a person: .*Cancel", answer);
    }

    /// <summary>The payment has failed the code, but the open mail hides that. So the history has the cancellation before the end.</summary>
    /// <remarks>In Python 2.0, the code sees the failure only after the mail, so the cancellation wins.</remarks>
    [Theory]
    [MemberData(nameof(Apps))]
    public async Task A_repair_does_not_pay_an_order_that_was_cancelled_while_another_step_ran(string app)
    {
        const string Id = "mailed";
        Shop shop = await shops.OfAsync(app);
        shop.Books.Hold(Id, "mail");
        shop.Books.Break(Id, "pay");
        await shop.BeginAsync(Id);
        await shop.UntilStepsAsync(Id, 1, "activity", "failed");
        await shop.RaiseAsync(Id, "Cancel");
        await shop.UntilStepsAsync(Id, 1, "eventReceived", "completed");
        shop.Books.Release(Id, "mail");
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(Id));
        shop.Books.Mend(Id, "pay");

        Assert.Matches("needs a person: .*Cancel", await RepairWithoutEffectAsync(shop, Id, "reserve mail"));
    }

    [Theory]
    [MemberData(nameof(Apps))]
    [InlineData("python2")]
    public async Task A_repair_pays_an_order_after_its_deadline_only_if_it_shifts_the_timers(string app)
    {
        const string Id = "urgent";
        Shop shop = await shops.OfAsync(app);
        await shop.FailPaymentAsync(Id);
        await shop.AskAsync("time", "advance", "25h");
        Assert.Contains("needs a person", await RepairWithoutEffectAsync(shop, Id, "reserve"));

        await shop.AskAsync("instance", "repair", Id, "--shift-timers");
        await AssertCompletesAsync(shop, Id, "reserve pay");
    }

    /// <summary>Node throws such an error if a service with two addresses is down.</summary>
    [Theory]
    [InlineData("in-process")]
    [InlineData("node")]
    public async Task A_repair_repeats_a_step_whose_error_has_no_message(string app)
    {
        const string Id = "plain-silent";
        Shop shop = await shops.OfAsync(app);
        await shop.FailPaymentAsync(Id, message: "");

        await shop.AskAsync("instance", "repair", Id);
        await AssertCompletesAsync(shop, Id, "reserve pay ship");
    }

    /// <summary>.NET ends a retry policy with one more timer, which is no reaction of the parent's code.</summary>
    [Theory]
    [MemberData(nameof(Apps))]
    [InlineData("python2")]
    public async Task A_repair_continues_a_child_that_has_used_up_the_policy_of_its_running_parent(string app)
    {
        const string Id = "batch-outage", Failed = $"plain-{Id}", Waiting = $"approved-{Id}";
        Shop shop = await shops.OfAsync(app);
        shop.Books.Break(Failed, "pay");
        await shop.BeginAsync(Id);
        await shop.UntilStepsAsync(Id, 2, "child", "failed");
        await shop.UntilStepsAsync(Id, app == "python2" ? 1 : 2, "timer", "completed");
        shop.Books.Mend(Failed, "pay");

        await shop.AskAsync("instance", "repair", Id);

        // The repair reaches the child as a message, so the child can still show its old end when the command returns.
        await Wait.UntilAsync(() => shop.Books.HasBegun(Failed, "ship"));
        await AssertCompletesAsync(shop, Failed, "reserve reserve pay ship");
        await shop.RaiseAsync(Waiting, "Approve");
        await AssertCompletesAsync(shop, Waiting, "reserve pay ship");
        Assert.Equal(OrchestrationStatus.Completed, await shop.EndAsync(Id));
    }

    [Theory]
    [InlineData("in-process")]
    [InlineData("python")]
    [InlineData("python2")]
    [InlineData("node")]
    public async Task A_rewind_refuses_a_saga_that_has_compensated(string app)
    {
        const string Id = "saga";
        Shop shop = await shops.OfAsync(app);
        await shop.FailPaymentAsync(Id);

        Assert.Contains("cannot be rewound", await shop.TryAsync("instance", "rewind", Id));
        Assert.Contains("cannot be rewound", $"{(await shop.Host.PostAsync($"instances/{Id}/rewind")).Body}");
        Assert.Equal((OrchestrationStatus.Failed, "reserve release"), (await shop.EndAsync(Id), shop.Books.EffectsOf(Id)));
    }

    [Theory]
    [MemberData(nameof(FunctionsApps))]
    public async Task A_repair_does_not_repeat_a_step_that_has_failed_after_the_compensation(string app)
    {
        const string Id = "insured";
        Shop shop = await shops.OfAsync(app);
        shop.Books.Hold(Id, "insure");
        shop.Books.Break(Id, "insure", "the insurer is down");
        shop.Books.Break(Id, "pay");
        await shop.BeginAsync(Id);
        await shop.UntilStepsAsync(Id, 2, "activity", "completed");
        shop.Books.Release(Id, "insure");

        // The order can have ended already, and the insurer must stay down until the released step has asked it.
        await Wait.UntilAsync(() => shop.Books.HasFailed(Id, "insure"));
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(Id));
        shop.Books.Mend(Id, "insure");
        shop.Books.Mend(Id, "pay");

        Assert.Contains("needs a person", await RepairWithoutEffectAsync(shop, Id, "reserve release"));
    }

    [Fact]
    public async Task A_rewind_delivers_an_event_that_the_provider_has_sent_to_the_failed_instance()
    {
        const string Id = "approved-early";
        Shop shop = await shops.OfAsync("dtfx");
        await shop.FailPaymentAsync(Id);
        await shop.RaiseAsync(Id, "Approve");
        Assert.Equal(1, await shop.CountStepsAsync(Id, "eventReceived", "queued"));

        await shop.AskAsync("instance", "rewind", Id);
        await AssertCompletesAsync(shop, Id, "reserve pay ship");
    }

    [Theory]
    [MemberData(nameof(FunctionsApps))]
    public async Task An_event_during_a_compensation_is_kept_for_the_order_that_starts_over(string app)
    {
        const string Id = "approved-late";
        Shop shop = await shops.OfAsync(app, hasHandler: true);
        shop.Books.Break(Id, "pay");
        shop.Books.Hold(Id, "refund");
        await shop.BeginAsync(Id);
        await Wait.UntilAsync(() => shop.Books.HasBegun(Id, "refund"));

        Assert.Equal(202, (await shop.Host.PostAsync($"instances/{Id}/raiseEvent/Approve", "yes")).Code);
        shop.Books.Release(Id, "refund");
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(Id));
        shop.Books.Mend(Id, "pay");
        await shop.AskAsync("instance", "repair", Id, "--start-over");
        await AssertCompletesAsync(shop, Id, "reserve refund reserve pay ship");
    }

    /// <summary>The extension restarts an instance with a plain start.</summary>
    [Theory]
    [MemberData(nameof(FunctionsApps))]
    public async Task An_app_restarts_an_order_only_after_its_compensation(string app)
    {
        const string Id = "plain-restarted", Restart = $"instances/{Id}/restart?restartWithNewInstanceId=false";
        Shop shop = await shops.OfAsync(app, hasHandler: true);
        shop.Books.Break(Id, "ship");
        shop.Books.Break(Id, "refund");
        await shop.BeginAsync(Id);
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(Id));
        shop.Books.Mend(Id, "ship");
        shop.Books.Mend(Id, "refund");

        FunctionsHost.Answer refusal = await shop.Host.PostAsync(Restart);
        Assert.Equal(409, refusal.Code);
        Assert.Contains("its compensation has not completed", (string?)refusal.Body!["ExceptionMessage"]);
        Exception error = await Assert.ThrowsAsync<OrchestrationAlreadyExistsException>(() => shop.BeginAsync(Id));
        Assert.Equal("INSTANCE_EXISTS", DurahubException.ReasonOf(error));

        await shop.TryAsync("instance", "repair", Id);
        Assert.Equal(202, (await shop.Host.PostAsync(Restart)).Code);
        await AssertCompletesAsync(shop, Id, "reserve pay refund reserve pay ship");
    }

    [Theory]
    [MemberData(nameof(FunctionsApps))]
    public async Task A_parent_retries_its_child_only_after_the_compensation(string app)
    {
        const string Id = "batch-refunds", Child = $"plain-{Id}";
        Shop shop = await shops.OfAsync(app, hasHandler: true);
        shop.Books.Break(Child, "ship");
        shop.Books.Break(Child, "refund");
        await shop.BeginAsync(Id);
        Assert.Equal(OrchestrationStatus.Failed, await shop.EndAsync(Child));
        shop.Books.Mend(Child, "ship");
        shop.Books.Mend(Child, "refund");
        await shop.RunUntilIdleAsync();
        Assert.Equal((0, "reserve pay"), (await shop.CountStepsAsync(Id, "child", "failed"), shop.Books.EffectsOf(Child)));

        await shop.TryAsync("instance", "repair", Id);
        await shop.RaiseAsync($"approved-{Id}", "Approve");
        Assert.Equal(OrchestrationStatus.Completed, await shop.EndAsync(Id));
        Assert.Equal("reserve pay refund reserve pay ship", shop.Books.EffectsOf(Child));
    }

    /// <summary>Repairs a failed order, and checks that it has only its old effects at its end. Returns the answer of the command.</summary>
    private static async Task<string> RepairWithoutEffectAsync(Shop shop, string id, string effects)
    {
        string answer = await shop.TryAsync("instance", "repair", id);
        await shop.EndAsync(id);
        Assert.Equal(effects, shop.Books.EffectsOf(id));
        return answer;
    }

    private static async Task AssertCompletesAsync(Shop shop, string id, string effects) =>
        Assert.Equal((OrchestrationStatus.Completed, effects), (await shop.EndAsync(id), shop.Books.EffectsOf(id)));
}
