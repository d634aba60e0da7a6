namespace Durahub.DurableTask;

/// <summary>A bearer token, as <see cref="DurahubOptions.TokenProvider"/> returns it.</summary>
/// <param name="value">The token.</param>
/// <param name="expiresOn">The time at which the token expires.</param>
public sealed class DurahubToken(string value, DateTimeOffset expiresOn)
{
    /// <summary>The token.</summary>
    public string Value { get; } = value;

    /// <summary>The time at which the token expires.</summary>
    public DateTimeOffset ExpiresOn { get; } = expiresOn;
}
