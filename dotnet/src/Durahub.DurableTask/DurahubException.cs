namespace Durahub.DurableTask;

/// <summary>A call could not reach Durahub, or Durahub has refused it. The message says what to do.</summary>
public sealed class DurahubException : Exception
{
    /// <summary>Creates an exception.</summary>
    /// <param name="message">The problem and its remedy.</param>
    /// <param name="innerException">The cause, if there is one.</param>
    public DurahubException(string message, Exception? innerException = null)
        : base(message, innerException)
    {
    }
}
