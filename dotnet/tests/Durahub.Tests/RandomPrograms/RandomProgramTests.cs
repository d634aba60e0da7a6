using Durahub.TestHost;
using Xunit.Abstractions;

namespace Durahub.Tests.RandomPrograms;

/// <summary>
/// Random programs give the same results on Durahub as on Microsoft's provider for Azure Storage. <c>TEST_SEEDS=8..500</c>
/// chooses other programs. These tests need both cores, so no other runs beside them.
/// </summary>
[Collection(nameof(RandomProgramTests))]
[CollectionDefinition(nameof(RandomProgramTests), DisableParallelization = true)]
public sealed class RandomProgramTests(ITestOutputHelper output)
{
    /// <summary>Azurite reads a whole table for each query, so further programs get a new task hub.</summary>
    private const int ProgramsPerTaskHub = 25;

    [Theory]
    [InlineData("in-process")]
    [InlineData("isolated")]
    [InlineData("python")]
    [InlineData("node")]
    public async Task Programs_give_the_same_results_as_on_Azure_Storage(string app)
    {
        foreach (int[] seeds in Generator.Seeds("0..8").Chunk(ProgramsPerTaskHub))
        {
            await using var comparison = new Comparison(app);
            await comparison.StartAsync();
            ProgramStep[][] programs = [.. seeds.Select(seed => new Generator(seed, app).Generate())];
            Difference[][] found = await comparison.RunAsync(programs);
            output.WriteLine($"seeds {seeds[0]} to {seeds[^1]}: {string.Join(' ', comparison.Statuses)}");
            int[] wrong = [.. Enumerable.Range(0, seeds.Length).Where(it => found[it] is not [])];
            foreach (int index in wrong)
            {
                output.WriteLine($"seed {seeds[index]}: {Generator.Describe(programs[index])}\n  {string.Join("\n  ", found[index].AsEnumerable())}");
            }

            if (wrong is not [])
            {
                int shortest = wrong.MinBy(it => Numbers(programs[it]).Count());
                (ProgramStep[] program, Difference difference) = await ShrinkAsync(comparison, programs[shortest], found[shortest][0]);
                Assert.Fail($"TEST_SEEDS={seeds[shortest]} shrinks to: {Generator.Describe(program)}\n  {difference}");
            }

            // An interpreter that always fails would do so on both providers.
            Assert.True(seeds.Length < 8 || comparison.Statuses.GetValueOrDefault("Completed") > comparison.Statuses.GetValueOrDefault("Failed"));
        }
    }

    [Fact]
    public void The_manual_lists_each_allowed_difference()
    {
        string manual = File.ReadAllText(Path.Combine(Setup.Sources, "../../docs/reference/provider-differences.md"));
        Assert.All(Difference.Allowed.Keys, row => Assert.Contains($"\n| {row} |", manual));
    }

    /// <summary>Removes steps while the same field differs.</summary>
    private static async Task<(ProgramStep[], Difference)> ShrinkAsync(Comparison comparison, ProgramStep[] program, Difference difference)
    {
        while (true)
        {
            int[] numbers = [.. Numbers(program)];
            Difference[][] found = await comparison.RunAsync([.. numbers.Select(it => Without(program, [it]))]);
            bool IsSame(Difference other) => other.Field == difference.Field;
            int[] needless = [.. numbers.Where((_, index) => found[index].Any(IsSame))];

            // Each of these steps can go, but possibly not all together.
            ProgramStep[][] shorter = [.. needless.Select((_, index) => Without(program, needless[..(index + 1)]))];
            found = await comparison.RunAsync(shorter);
            int best = Array.FindLastIndex(found, it => it.Any(IsSame));
            if (best < 0)
            {
                return (program, difference);
            }

            program = shorter[best];
            difference = found[best].First(IsSame);
        }
    }

    private static IEnumerable<int> Numbers(ProgramStep[] steps) => steps.SelectMany(it => Numbers(it.Steps).Prepend(it.Number));

    private static ProgramStep[] Without(ProgramStep[] steps, int[] numbers) =>
        [.. steps.Where(it => !numbers.Contains(it.Number)).Select(it => it with { Steps = Without(it.Steps, numbers) })];
}
