namespace Durahub.Tests.Holds;

/// <summary>Subscriptions that meet a deploy with a bug, a replay check, and a wrong termination.</summary>
public sealed class SubscriptionTests
{
    private static readonly TimeSpan Day = TimeSpan.FromDays(1);

    public static TheoryData<string> Apps => ["portable", "isolated", "in-process"];

    /// <summary>A cluster cannot skip time, so a period lasts some seconds.</summary>
    [Theory]
    [MemberData(nameof(Apps))]
    public async Task After_the_fix_each_event_has_counted_once_and_nobody_has_paid_after_a_cancellation(string app)
    {
        TimeSpan period = TimeSpan.FromSeconds(3);
        string[] broken = [.. Enumerable.Range(0, 5).Select(it => $"gold-{it}")];
        string[] all = [.. broken, .. Enumerable.Range(0, 10).Select(it => $"basic-{it}")];
        Dictionary<string, List<string>> sent = all.ToDictionary(id => id, _ => new List<string>());
        Dictionary<string, DateTimeOffset> cancellations = [];
        await using Billing billing = await Billing.StartAsync(app, await Node.StartClusterAsync());

        async Task SendAsync(string id, params string[] messages)
        {
            foreach (string message in messages)
            {
                await billing.RaiseAsync(id, message);
                sent[id].Add(message);
                if (message == "cancel")
                {
                    cancellations[id] = DateTimeOffset.UtcNow;
                }
            }
        }

        Task UntilChargedAsync(string id, DateTimeOffset time) =>
            Wait.UntilAsync(() => billing.ChargesOf(id).Any(it => it >= time), $"{id} has paid for a period from {time:O} on");

        await billing.DeployAsync(hasBug: false);
        DateTimeOffset begin = DateTimeOffset.FromUnixTimeSeconds(DateTimeOffset.UtcNow.ToUnixTimeSeconds());
        await Task.WhenAll(all.Select(id => billing.SubscribeAsync(id, id.Split('-')[0], begin, period)));
        await Task.WhenAll(all.Select(id => UntilChargedAsync(id, begin)));

        await billing.DeployAsync(hasBug: true);
        await Task.WhenAll(broken.Select(billing.UntilHeldAsync));
        await SendAsync("gold-0", "cancel");
        await SendAsync("gold-1", "basic", "gold");
        await SendAsync("gold-2", "basic");
        await SendAsync("basic-0", "gold");
        await SendAsync("basic-1", "cancel");
        await billing.UntilHeldAsync("basic-0");

        billing.Nodes[0].Kill();
        await UntilChargedAsync("basic-9", DateTimeOffset.UtcNow);
        await SendAsync("gold-1", "basic", "cancel");
        await SendAsync("gold-2", "gold", "gold");
        await SendAsync("gold-3", "cancel");
        await SendAsync("basic-0", "cancel");
        await SendAsync("basic-2", "basic");

        // Each cancelled subscription now has a period that began after its cancellation.
        await UntilChargedAsync("basic-9", DateTimeOffset.UtcNow);
        await Task.WhenAll(broken.Select(billing.UntilHeldAsync));

        await billing.DeployAsync(hasBug: false);
        DateTimeOffset fix = DateTimeOffset.UtcNow;
        foreach (string id in all.Except(cancellations.Keys).ToList())
        {
            await UntilChargedAsync(id, fix);
            await SendAsync(id, "cancel");
        }

        foreach (string id in all)
        {
            Assert.Equal($"{id}: {string.Join(' ', sent[id])}", $"{id}: {string.Join(' ', await billing.MessagesAtEndAsync(id))}");

            // A deploy or the kill can repeat an activity. The period is the idempotency key of a charge.
            DateTimeOffset[] paid = [.. billing.ChargesOf(id).Distinct()];
            Assert.Equal(paid.Select((_, index) => begin + (index * period)), paid);
            Assert.True(paid[^1] <= cancellations[id], $"{id} has cancelled at {cancellations[id]:O}, and paid from {paid[^1]:O} on");
        }
    }

    [Theory]
    [MemberData(nameof(Apps))]
    public async Task A_bug_beside_a_timer_that_is_cancelled_in_finally_is_held(string app)
    {
        await using Billing billing = await Billing.StartAsync(app, await Node.StartAsync("--ephemeral"));
        await billing.DeployAsync(hasBug: true);
        await billing.SubscribeAsync("ann", "basic", DateTimeOffset.UtcNow + Day, Day);
        await billing.RaiseAsync("ann", "gold");
        await billing.UntilHeldAsync("ann");
        await billing.RaiseAsync("ann", "cancel");

        await billing.DeployAsync(hasBug: false);
        Assert.Equal(["gold", "cancel"], await billing.MessagesAtEndAsync("ann"));
    }

    /// <summary>No code waits for the event Note. Ann's arrives before the last turn of a generation, and Bob's within it.</summary>
    [Theory]
    [MemberData(nameof(Apps))]
    public async Task Replay_checks_the_held_turn_and_a_previous_generation_with_unread_events(string app)
    {
        await using Billing billing = await Billing.StartAsync(app, await Node.StartAsync("--ephemeral"));
        await billing.DeployAsync(hasBug: true);
        billing.Books.Hold("ann", "invoice");
        await billing.SubscribeAsync("ann", "basic", DateTimeOffset.UtcNow, Day);
        await billing.SubscribeAsync("bob", "gold", DateTimeOffset.UtcNow, Day);
        await billing.SubscribeAsync("eve", "basic", DateTimeOffset.UtcNow, Day);
        await billing.RaiseAsync("ann", "unread", "Note");
        await Wait.UntilAsync(async () => await billing.CountStepsAsync("ann", "eventReceived", "completed") == 1);
        billing.Books.Release("ann", "invoice");
        await billing.UntilHeldAsync("bob");
        await billing.RaiseAsync("bob", "unread", "Note");
        await billing.RaiseAsync("bob", "basic");

        await AssertReplayBreaksOnlyBobAsync(billing);
        await AssertReplayPassesAsync(billing, hasBug: false);

        await billing.DeployAsync(hasBug: false);
        foreach ((string id, int events) in new[] { ("ann", 1), ("bob", 2), ("eve", 0) })
        {
            await Wait.UntilAsync(async () => (await billing.Node.AskAsync("instance", "executions", id)).Contains("continued as new"));
            await Wait.UntilAsync(
                async () => await billing.CountStepsAsync(id, "eventReceived", "completed") == events, $"{id} has got {events} events again");
        }

        await AssertReplayPassesAsync(billing, hasBug: false, "--previous-generation");

        // Only the end of Bob's previous generation needs the missing price.
        await AssertReplayPassesAsync(billing, hasBug: true);
        await AssertReplayBreaksOnlyBobAsync(billing, "--previous-generation");
    }

    /// <summary>The termination finds Ann between her charge and her invoice, and Bob before his first period.</summary>
    [Theory]
    [MemberData(nameof(Apps))]
    public async Task A_reset_to_the_end_continues_terminated_subscriptions(string app)
    {
        await using Billing billing = await Billing.StartAsync(app, await Node.StartAsync("--ephemeral"));
        await billing.DeployAsync(hasBug: false);
        DateTimeOffset begin = DateTimeOffset.FromUnixTimeSeconds(DateTimeOffset.UtcNow.ToUnixTimeSeconds());
        billing.Books.Break("ann", "invoice");
        await billing.SubscribeAsync("ann", "basic", begin, 2 * Day);
        await billing.SubscribeAsync("bob", "basic", begin + Day, 2 * Day);
        await billing.RaiseAsync("bob", "gold");
        await Wait.UntilAsync(() => billing.Books.HasBegun("ann", "invoice"));
        await Wait.UntilAsync(async () => await billing.CountStepsAsync("bob", "eventReceived", "completed") == 1);

        await billing.Node.AskAsync("instance", "terminate", "ann");
        await billing.Node.AskAsync("instance", "terminate", "bob");
        await billing.Node.RunUntilIdleAsync();
        await billing.Node.AskAsync("time", "advance", "25h");
        billing.Books.Mend("ann", "invoice");
        Assert.Empty(billing.ChargesOf("bob"));

        foreach ((string id, DateTimeOffset period) in new[] { ("ann", begin), ("bob", begin + Day) })
        {
            await billing.Node.AskAsync("instance", "reset", id, "--to-end", "--yes");
            if (id == "bob")
            {
                // His timer became due while he was terminated, so it gets the day that it had left.
                await billing.Node.RunUntilIdleAsync();
                Assert.Empty(billing.ChargesOf(id));
                await billing.Node.AskAsync("time", "advance", "25h");
            }

            await Wait.UntilAsync(() => billing.Books.EffectsOf(id).Contains("invoice"), $"{id} has got the invoice");
            await billing.RaiseAsync(id, "cancel");
            Assert.Equal(id == "ann" ? ["cancel"] : ["gold", "cancel"], await billing.MessagesAtEndAsync(id));
            Assert.Equal($"charge:{period.ToUnixTimeMilliseconds()} invoice", billing.Books.EffectsOf(id));
        }
    }

    private static async Task AssertReplayPassesAsync(Billing billing, bool hasBug, params string[] flags)
    {
        (int code, string log) = await billing.ReplayAsync(hasBug, flags);
        Assert.True(code == 0, log);
    }

    private static async Task AssertReplayBreaksOnlyBobAsync(Billing billing, params string[] flags)
    {
        (int code, string log) = await billing.ReplayAsync(hasBug: true, flags);
        Assert.True(code == 1, log);
        Assert.Matches("bob .*KeyNotFoundException", Assert.Single(log.Split('\n'), line => line.Contains("BREAKS")));
    }
}
