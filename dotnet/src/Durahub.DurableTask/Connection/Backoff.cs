namespace Durahub.DurableTask.Connection;

/// <summary>Pauses between attempts. They double up to two seconds, so that work continues soon after a long outage.</summary>
internal sealed class Backoff
{
    private const int LongestMilliseconds = 2000;

    private int milliseconds = 50;

    public Task WaitAsync(CancellationToken cancellation)
    {
        int pause = Random.Shared.Next(milliseconds / 2, milliseconds);
        milliseconds = Math.Min(milliseconds * 2, LongestMilliseconds);
        return Task.Delay(pause, cancellation);
    }
}
