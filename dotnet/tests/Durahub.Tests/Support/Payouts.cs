using System.Text.Json.Nodes;

namespace Durahub.Tests.Support;

/// <summary>
/// A server that retries all activities for a day, and the checks that DTFx and the Functions apps share. The first step of a
/// payout adds a line to the file of its seller. It fails while the same folder has the file <c>outage</c>.
/// </summary>
/// <remarks>
/// The seller "declined" gets the error CardDeclined("insufficient funds"). "wrapped" gets the error "cannot pay", with
/// CardDeclined as its cause. In Node, "nameless" gets a subclass of Error that sets no name. In Python, "two-lines"
/// gets CardDeclined with "insufficient funds" in the second line of its message.
/// </remarks>
public sealed class Payouts : IDisposable
{
    public const string ByType = "CardDeclined";
    public const string ByMessage = "insufficient funds";
    public const string ByWrapper = "cannot pay";

    /// <summary>Starts a payout with this id, for the seller with this file.</summary>
    public delegate Task Begin(string id, string account);

    public Node Node { get; } = new();

    public static async Task<Payouts> StartAsync()
    {
        var payouts = new Payouts();
        await payouts.Node.RunAsync("--ephemeral");
        await payouts.RuleAsync("*", "--retry-for", "1d");
        return payouts;
    }

    public Task LimitAsync(string activity, string flag) => Node.AskAsync("hub", "limit", "default", "--activity", activity, flag);

    public Task RuleAsync(string activity, params string[] options) => Node.AskAsync(["hub", "rule", "default", "--activity", activity, .. options]);

    public async Task CheckOutageAsync(Begin begin)
    {
        await begin("usual", FileOf("usual"));
        Assert.Equal("paid", await FirstOutcomeAsync("usual"));

        string[] sellers = ["ann", "bob", "eve"];
        await File.WriteAllTextAsync(FileOf("outage"), "");
        foreach (string seller in sellers)
        {
            await begin(seller, FileOf(seller));
            Assert.Equal("retried", await FirstOutcomeAsync(seller));
        }

        await Node.AskAsync("time", "advance", "4h");
        foreach (string seller in sellers)
        {
            await Wait.UntilAsync(async () => (int)(await RetriesAsync(seller))!["failures"]! > 1);
        }

        File.Delete(FileOf("outage"));
        foreach (string seller in sellers)
        {
            Assert.Equal("paid", await OutputAfterPauseAsync(seller));
            Assert.True((int)(await FirstStepAsync(seller))!["attempts"]! > 2);
            Assert.Equal(await EventsAsync("usual"), await EventsAsync(seller));
            Assert.Single(await File.ReadAllLinesAsync(FileOf(seller)));
        }
    }

    /// <summary>Tries each entry of <c>retry_except</c> alone. Returns those that let the error of a seller reach the code at once.</summary>
    public async Task<List<string>> MatchingEntriesAsync(Begin begin, string seller)
    {
        var matching = new List<string>();
        foreach (string entry in new[] { ByType, ByMessage, ByWrapper })
        {
            await RuleAsync("Pay", "--retry-except", entry);
            string id = $"{seller}-{entry.Replace(' ', '-')}";
            await begin(id, FileOf(seller));
            if (await FirstOutcomeAsync(id) is var outcome and not "retried")
            {
                Assert.Equal("refused", outcome);
                Assert.Null((await FirstStepAsync(id))!["attempts"]);
                matching.Add(entry);
            }
        }

        return matching;
    }

    /// <summary>Waits for the first attempt. Returns "retried", or the output of the instance.</summary>
    public async Task<string> FirstOutcomeAsync(string id)
    {
        string? outcome = null;
        await Wait.UntilAsync(async () => (outcome = await RetriesAsync(id) is null ? await OutputAsync(id) : "retried") is not null);
        return outcome!;
    }

    public async Task<string> OutputAfterPauseAsync(string id)
    {
        string? output = null;
        await Wait.UntilAsync(async () =>
        {
            if ((await RetriesAsync(id))?["nextAttemptAt"] is not null)
            {
                await Node.AskAsync("time", "advance", "5m");
            }

            return (output = await OutputAsync(id)) is not null;
        });
        return output!;
    }

    /// <summary>Returns the last error of the only instance whose activity is being retried.</summary>
    public async Task<JsonNode> LastFailureAsync() =>
        Assert.Single((await ReadAsync("list", "retrying:yes"))["instances"]!.AsArray())!["retrying"]!["failure"]!;

    public async Task<JsonNode?> FirstStepAsync(string id) => (await ReadAsync("steps", id))["items"]!.AsArray().FirstOrDefault();

    public void Dispose() => Node.Dispose();

    private string FileOf(string name) => Path.Combine(Node.Folder, name);

    private async Task<JsonNode> ReadAsync(string command, string argument) =>
        JsonNode.Parse(await Node.AskAsync("instance", command, argument, "--task-hub", "default", "--output", "json"))!;

    private async Task<JsonNode?> RetriesAsync(string id) => (await FirstStepAsync(id))?["serverRetries"];

    /// <summary>Returns null while the instance runs.</summary>
    private async Task<string?> OutputAsync(string id)
    {
        JsonNode state = await ReadAsync("get", id);
        Assert.True((string?)state["status"] is "Pending" or "Running" or "Completed", state.ToJsonString());
        return ((string?)state["output"])?.Trim('"');
    }

    private async Task<IEnumerable<string>> EventsAsync(string id) =>
        (await ReadAsync("history", id))["events"]!.AsArray().SelectMany(it => it!.AsObject().Select(field => field.Key));
}
