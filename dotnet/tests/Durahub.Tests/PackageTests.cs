using System.Reflection;
using Durahub.DurableTask;
using Durahub.DurableTask.AzureFunctions;

namespace Durahub.Tests;

/// <summary>What the Functions host demands of the assemblies of an extension.</summary>
public sealed class PackageTests
{
    /// <summary>The host loads its own copies, and refuses a reference to a later version. It exempts only one assembly.</summary>
    [Theory]
    [InlineData(typeof(DurahubOptions))]
    [InlineData(typeof(DurahubStartup))]
    public void No_reference_is_newer_than_the_host(Type ofPackage)
    {
        AssemblyName[] ofHost = [.. ofPackage.Assembly.GetReferencedAssemblies()
            .Where(it => it.Name!.Split('.') is ["System", ..] or ["Microsoft", "Extensions", ..])
            .Where(it => it.Name != "Microsoft.Extensions.DependencyInjection.Abstractions")];
        Assert.NotEmpty(ofHost);
        Assert.All(ofHost, it => Assert.True(it.Version!.Major <= 8, it.FullName));
    }
}
