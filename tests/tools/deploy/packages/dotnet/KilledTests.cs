using System.Diagnostics;
using Durahub.Testing;
using Xunit;

/// <summary>Leaves a server behind. check.py then waits until its port is closed.</summary>
public class KilledTests
{
    [Fact]
    public async Task The_test_process_is_killed()
    {
        await using var server = await DurahubServer.StartAsync();
        File.WriteAllText(Environment.GetEnvironmentVariable("PORT_FILE")!, $"{new Uri(server.Endpoint).Port}");
        Process.GetCurrentProcess().Kill();
    }
}
