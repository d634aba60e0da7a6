namespace Durahub.DurableTask.Connection;

/// <summary>Gets the bearer token, and keeps it while it is fresh.</summary>
internal sealed class TokenSource(Func<CancellationToken, ValueTask<DurahubToken>> fetch) : IDisposable
{
    private static readonly TimeSpan FileLifetime = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan RefreshMargin = TimeSpan.FromMinutes(5);

    private readonly SemaphoreSlim fetching = new(1);
    private volatile CachedToken? cached;

    /// <summary>Returns null if the options have no token.</summary>
    public static TokenSource? From(DurahubOptions options) => options switch
    {
        { Token: { } token } => new(_ => ValueTask.FromResult(new DurahubToken(token, DateTimeOffset.MaxValue))),
        { TokenFile: { } file } => new(cancellation => ReadAsync(file, cancellation)),
        { TokenProvider: { } provider } => new(provider),
        _ => null,
    };

    public async ValueTask<string> GetAsync(CancellationToken cancellation)
    {
        if (cached is { IsFresh: true } known)
        {
            return known.Value;
        }

        await fetching.WaitAsync(cancellation).ConfigureAwait(false);
        try
        {
            CachedToken token = cached is { IsFresh: true } other ? other : await FetchAsync(cancellation).ConfigureAwait(false);
            cached = token;
            return token.Value;
        }
        finally
        {
            fetching.Release();
        }
    }

    /// <summary>Makes the next call fetch a token, because the server has refused this one.</summary>
    public void Forget() => cached = null;

    public void Dispose() => fetching.Dispose();

    private static async ValueTask<DurahubToken> ReadAsync(string file, CancellationToken cancellation)
    {
        try
        {
            return new(await File.ReadAllTextAsync(file, cancellation).ConfigureAwait(false), DateTimeOffset.UtcNow + FileLifetime);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // The message has the path, which may be the token itself by mistake.
            throw new IOException($"TokenFile must be the path of a readable file ({error.GetType().Name}).");
        }
    }

    private async Task<CachedToken> FetchAsync(CancellationToken cancellation)
    {
        DurahubToken token;
        try
        {
            token = await fetch(cancellation).ConfigureAwait(false);
        }
        catch (Exception error) when (!cancellation.IsCancellationRequested)
        {
            // The issuer may be down, or the file may be missing for a moment. The last token serves until it expires.
            return cached is { } last && last.ExpiresOn > DateTimeOffset.UtcNow
                ? last with { RefreshOn = DateTimeOffset.UtcNow + TimeSpan.FromSeconds(1) }
                : throw new NotSentException($"there is no token: {error.Message}", error);
        }

        string value = token.Value.Trim();
        value = value.StartsWith("Bearer ", StringComparison.OrdinalIgnoreCase) ? value["Bearer ".Length..].TrimStart() : value;
        if (value.Length == 0 || !value.All(it => it is > ' ' and <= '~'))
        {
            throw new NotSentException("the token must be one word of ASCII characters; pass only the secret itself.");
        }

        // A token with a short life is replaced after half of it.
        TimeSpan half = (token.ExpiresOn - DateTimeOffset.UtcNow) / 2;
        TimeSpan margin = TimeSpan.FromTicks(Math.Clamp(half.Ticks, 0, RefreshMargin.Ticks));
        return new CachedToken(value, token.ExpiresOn - margin, token.ExpiresOn);
    }

    private sealed record CachedToken(string Value, DateTimeOffset RefreshOn, DateTimeOffset ExpiresOn)
    {
        public bool IsFresh => DateTimeOffset.UtcNow < RefreshOn;
    }
}
