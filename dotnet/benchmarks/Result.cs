namespace Durahub.Benchmarks;

/// <summary>The result of one run.</summary>
/// <param name="Rate">Orchestrations per second.</param>
/// <param name="Cpu">The CPU time of the client and the worker for one orchestration.</param>
internal sealed record Result(double Rate, TimeSpan Cpu)
{
    public override string ToString() => $"{Rate:F1} per second, {Cpu.TotalMilliseconds:F2} ms of CPU time each";
}
