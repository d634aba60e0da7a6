using System.Diagnostics;
using System.Runtime.CompilerServices;

namespace Durahub.Tests.Support;

/// <summary>Waits for something that must happen. The limit only ends a test that would hang.</summary>
public static class Wait
{
    public static readonly TimeSpan Limit = TimeSpan.FromSeconds(90);

    public static async Task UntilAsync(Func<Task<bool>> condition, [CallerArgumentExpression(nameof(condition))] string what = "")
    {
        long start = Stopwatch.GetTimestamp();
        for (int pause = 10; !await condition(); pause = Math.Min(pause * 2, 250))
        {
            Assert.True(Stopwatch.GetElapsedTime(start) < Limit, $"This never became true: {what}");
            await Task.Delay(pause);
        }
    }

    public static Task UntilAsync(Func<bool> condition, [CallerArgumentExpression(nameof(condition))] string what = "") =>
        UntilAsync(() => Task.FromResult(condition()), what);
}
