using System.Globalization;
using Durahub.TestHost;

namespace Durahub.Tests.RandomPrograms;

/// <summary>
/// Generates programs whose results depend on no race. Each generation reads only its own entity, because messages of
/// different generations have no order. All of them add to shared entities, and read one only under a lock.
/// </summary>
public sealed class Generator(int seed, string app)
{
    private readonly Random random = new(seed);
    private int lastNumber;

    public ProgramStep[] Generate() => Generation(depth: 0);

    /// <summary>Returns the seed or the range in <c>TEST_SEEDS</c>, or else the usual one.</summary>
    public static int[] Seeds(string usual)
    {
        string range = Environment.GetEnvironmentVariable("TEST_SEEDS") ?? usual;
        int[] bounds = [.. range.Split("..").Select(it => int.Parse(it, CultureInfo.InvariantCulture))];
        return bounds is [int first, int end] ? [.. Enumerable.Range(first, end - first)] : bounds;
    }

    public static string Describe(ProgramStep[] steps) => string.Join("; ", steps.Select(it =>
        $"{it.Number} {it.Kind}({$"{it.Operation} {it.Entity} {it.Count}".Trim()})" + (it.Steps is [] ? "" : $" [{Describe(it.Steps)}]")));

    private ProgramStep[] Generation(int depth)
    {
        ProgramStep[] steps = Block($"own{++lastNumber}", depth, mayFail: random.Next(6) == 0);

        // Count says whether the next generation gets the unread events.
        return depth < 4 && random.Next(5) < 4 - depth
            ? [.. WithSignalsTo($"sum{depth}", steps), New("continue") with { Count = Pick(0, 1, 1), Steps = Generation(depth + 1) }]
            : steps;
    }

    /// <summary>Azure Storage holds a signal back if a message of the next generation reaches the same entity first.</summary>
    private static ProgramStep[] WithSignalsTo(string entity, ProgramStep[] steps) => [.. steps.Select(it => it switch
    {
        { Kind: "signal", Entity: "shared" } => it with { Entity = entity },
        { Kind: "try" } => it with { Steps = WithSignalsTo(entity, it.Steps) },
        _ => it,
    })];

    private ProgramStep[] Block(string entity, int depth, bool mayFail) =>
        [.. Enumerable.Range(0, random.Next(1, depth < 2 ? 7 : 4)).Select(_ => Step(entity, depth, mayFail))];

    private ProgramStep Step(string entity, int depth, bool mayFail)
    {
        bool fails = mayFail && random.Next(3) == 0;
        return random.Next(depth < 2 ? 19 : 15) switch
        {
            // Count is the number of failing attempts. A retry has two attempts.
            0 => New("activity") with { Count = fails ? 1 : 0 },
            1 => New("retry") with { Count = fails ? 2 : Pick(0, 1) },
            2 => New("parallel") with { Count = Pick(2, 3) },
            3 => New("timer"),
            4 or 5 => New("event"),
            6 or 7 => New("signal") with { Entity = "shared", Operation = "add" },
            8 => New("signal") with { Entity = entity, Operation = Pick("fail", Operation(), Operation()) },
            9 or 10 => New("call") with { Entity = entity, Operation = fails ? "fail" : Operation() },

            // Locks this entity and the shared one, and notes how the shared one changes meanwhile.
            11 when app != "python" => New("lock") with { Entity = entity, Operation = fails ? "fail" : "add" },
            12 when mayFail => New("throw"),
            15 => New("child") with { Steps = Generation(depth + 2) },

            // The isolated SDK starts an orchestration without a wait only in an entity. Python and Node cannot do it.
            16 => New(app == "in-process" ? "start" : "child") with { Steps = Generation(depth + 2) },
            17 or 18 => New("try") with { Steps = Block(entity, depth + 1, mayFail: true) },

            // A count of 0 clears the status.
            _ => New("status") with { Count = Pick(0, 1, 1, 1, 1) },
        };
    }

    private string Operation() => app switch
    {
        "python" => Pick("add", "add", "get"),
        "node" => Pick("add", "add", "get", "delete", "forward"),
        _ => Pick("add", "add", "get", "delete", "forward", "start"),
    };

    private ProgramStep New(string kind) => new(kind, ++lastNumber, 0, "", "", []);

    private T Pick<T>(params T[] choices) => choices[random.Next(choices.Length)];
}
