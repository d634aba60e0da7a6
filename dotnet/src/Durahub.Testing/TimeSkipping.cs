namespace Durahub.Testing;

/// <summary>When the clock of a test server moves to the next timer by itself.</summary>
public enum TimeSkipping
{
    /// <summary>Only <see cref="DurahubServer.AdvanceAsync"/> skips time.</summary>
    Never,

    /// <summary>Whenever no work can run. So a timeout can pass before the test raises its event.</summary>
    Always,

    /// <summary>If no work can run while a client waits for the end of an orchestration.</summary>
    WhileWaiting,
}
