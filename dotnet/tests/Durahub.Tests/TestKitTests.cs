using DurableTask.Core;
using Durahub.DurableTask;
using Durahub.Testing;
using Durahub.Tests.Dtfx;
using Durahub.Tests.Functions;
using Microsoft.Azure.WebJobs.Extensions.DurableTask;

namespace Durahub.Tests;

/// <summary>The test kit with DTFx and Durable Functions. The test of its package uses the portable SDK.</summary>
public sealed class TestKitTests
{
    [Theory]
    [InlineData(TimeSkipping.Always)]
    [InlineData(TimeSkipping.WhileWaiting)]
    public async Task A_DTFx_program_skips_thirty_days(TimeSkipping skipping)
    {
        await using DurahubServer server = await StartAsync(new() { SkipTime = skipping, Settings = { ["task_hubs"] = "shop" } });
        await using DtfxApp app = await new DtfxApp(DurahubOptions.FromConnectionString(server.ConnectionString)).StartAsync();
        Assert.Equal("7", await app.RunAsync("Trial", flow => flow.Context.CreateTimer(flow.Context.CurrentUtcDateTime.AddDays(30), 7)));
        Assert.Equal(30, DaysUntil(await server.NowAsync()));
        Assert.Equal("shop", server.TaskHub);
        Assert.Contains("Trial", await server.ReportAsync());
    }

    [Fact]
    public async Task A_server_applies_the_file_of_its_task_hub()
    {
        string file = Path.GetTempFileName();
        await File.WriteAllTextAsync(file, "task_hub = 'shop'\nactivities.charge.timeout = '2m'");
        await using DurahubServer server = await StartAsync(new() { Settings = { ["apply"] = file } });
        File.Delete(file);
        Assert.Equal("shop", server.TaskHub);
        Assert.Contains("charge", await server.RunAsync("hub", "limit"));
    }

    [Theory]
    [InlineData(true, "paused")]
    [InlineData(false, "active")]
    public async Task The_schedules_of_a_file_can_begin_paused(bool pauses, string state)
    {
        string file = Path.GetTempFileName();
        await File.WriteAllTextAsync(file, "schedules.hourly = { every = '1h', start = 'report' }");
        await using DurahubServer server = await StartAsync(new() { PauseSchedules = pauses, Settings = { ["apply"] = file } });
        File.Delete(file);
        Assert.Contains(state, await server.RunAsync("schedule", "list"));
    }

    [Fact]
    public async Task A_Functions_app_follows_the_clock()
    {
        await using DurahubServer server = await StartAsync(new());
        await using LambdaApp app = await LambdaApp.StartAsync(server.ConnectionString, async flow =>
        {
            await flow.CreateTimer(flow.CurrentUtcDateTime.AddDays(30), default);
            return null;
        });
        await app.UntilAsync(await app.Client.StartNewAsync("Flow", "a"), OrchestrationRuntimeStatus.Running);
        await server.AdvanceAsync(TimeSpan.FromDays(29));
        Assert.Equal(OrchestrationRuntimeStatus.Running, (await app.Client.GetStatusAsync("a")).RuntimeStatus);
        await server.AdvanceAsync(TimeSpan.FromDays(1));
        await app.UntilAsync("a", OrchestrationRuntimeStatus.Completed);
    }

    [Fact]
    public async Task A_wait_for_a_held_instance_throws_its_error_unless_a_setting_is_off()
    {
        static async Task<OrchestrationState> WaitForBugAsync(DurahubServerOptions options, TimeSpan timeout)
        {
            await using DurahubServer server = await StartAsync(options);
            await server.RunAsync("hub", "set", server.TaskHub, "--hold-on=bugs");
            await using DtfxApp app = await new DtfxApp(DurahubOptions.FromConnectionString(server.ConnectionString)).StartAsync();
            app.Orchestration("Price", _ => Task.FromResult(new Dictionary<string, int>()["gold"]));
            return await app.Client.WaitForOrchestrationAsync(await app.BeginAsync("Price"), timeout);
        }

        Exception error = await Assert.ThrowsAsync<InvalidOperationException>(() => WaitForBugAsync(new(), Wait.Limit));
        Assert.Matches("KeyNotFoundException.*'gold'", error.Message);
        Assert.Null(await WaitForBugAsync(new() { Settings = { ["fail_waits_on_hold"] = "false" } }, TimeSpan.FromSeconds(1)));
    }

    [Fact]
    public async Task Each_server_has_its_own_data_and_clock_and_reports_at_its_end()
    {
        var output = new List<string>();
        await using DurahubServer first = await StartAsync(new() { Output = output.Add });
        await using DurahubServer second = await StartAsync(new());
        Assert.Equal(2, DaysUntil(await first.AdvanceAsync(TimeSpan.FromDays(2))));
        await first.RunAsync("instance", "start", "Grüße", "--id=-a b");
        Assert.Equal(0, DaysUntil(await second.NowAsync()));
        Assert.DoesNotContain("Grüße", await second.ReportAsync());

        await first.DisposeAsync();
        Assert.Matches("(?s)Grüße.*worker", Assert.Single(output));
        await Assert.ThrowsAsync<ObjectDisposedException>(first.NowAsync);
        using var http = new HttpClient();
        Assert.Equal("alive\n", await http.GetStringAsync($"{second.Dashboard}/livez"));
        await Assert.ThrowsAsync<HttpRequestException>(() => http.GetAsync(first.Dashboard));
    }

    [Fact]
    public async Task Mistakes_get_the_message_of_the_program()
    {
        Exception error = await Assert.ThrowsAsync<InvalidOperationException>(() => StartAsync(new() { Settings = { ["partitons"] = "1" } }));
        Assert.Contains("--partitions", error.Message);
        error = await Assert.ThrowsAsync<FileNotFoundException>(() => DurahubServer.StartAsync());
        Assert.Contains("set ProgramPath", error.Message);

        await using DurahubServer server = await StartAsync(new());
        error = await Assert.ThrowsAsync<InvalidOperationException>(() => server.RunAsync("instance", "get", "none"));
        Assert.Contains("instance none does not exist", error.Message);
        await Assert.ThrowsAsync<ArgumentOutOfRangeException>(() => server.AdvanceAsync(TimeSpan.FromDays(-1)));
    }

    private static double DaysUntil(DateTimeOffset time) => Math.Round((time - DateTimeOffset.UtcNow).TotalDays);

    private static Task<DurahubServer> StartAsync(DurahubServerOptions options)
    {
        options.ProgramPath = Setup.Durahub;
        return DurahubServer.StartAsync(options);
    }
}
