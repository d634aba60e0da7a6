namespace Durahub.TestHost;

/// <summary>One step of a random program. <c>Generator</c> in the tests describes the kinds.</summary>
/// <param name="Kind">What the step does.</param>
/// <param name="Number">Unique in the program. It is the step's input, and a part of its keys and ids.</param>
/// <param name="Count">A number of failures or activities, or a flag.</param>
/// <param name="Entity">The end of an entity's key.</param>
/// <param name="Operation">An operation of the entity Counter.</param>
/// <param name="Steps">The steps of a block, a child, or the next generation.</param>
public sealed record ProgramStep(string Kind, int Number, int Count, string Entity, string Operation, ProgramStep[] Steps);

/// <summary>The input of the orchestrator that runs a random program.</summary>
/// <param name="Prefix">The beginning of all ids and keys of the program.</param>
/// <param name="Steps">The steps of this generation.</param>
/// <param name="Notes">What the earlier generations have seen.</param>
public sealed record ProgramInput(string Prefix, ProgramStep[] Steps, string[] Notes)
{
    public string IdOf(ProgramStep step) => $"{Prefix}{step.Number}";

    public ProgramInput ForChild(ProgramStep step) => new(Prefix, step.Steps, []);

    public object ForEntity(ProgramStep step) => step.Operation switch
    {
        // No step locks this entity. Azure Storage would hold back the signal of an isolated entity after a lock of both.
        "forward" => Prefix + "forwarded",
        "start" => IdOf(step),
        _ => step.Number,
    };
}
