using System.Runtime.CompilerServices;

namespace Durahub.Tests.Support;

/// <summary>What the script <c>dotnet/tests/run</c> has prepared.</summary>
public static class Setup
{
    /// <summary>The folder <c>dotnet/tests</c>.</summary>
    public static string Sources { get; } = Path.GetFullPath(Path.Combine(ThisFile(), "../../.."));

    public static string Durahub => Required("TEST_DURAHUB");

    /// <summary>The server of the last release.</summary>
    public static string PreviousDurahub => Required("TEST_PREVIOUS_DURAHUB");

    /// <summary>The folder with the libraries of the Python and Node apps.</summary>
    public static string Libraries => Required("TEST_LIBRARIES");

    /// <summary>The interpreter that has the library 2.0 for Python. The script sets it only with <c>--python-2</c>.</summary>
    public static string Python2 => Required("TEST_PYTHON_2");

    /// <summary>The connection string of Azurite.</summary>
    public static string Azurite => Required("TEST_AZURITE");

    /// <summary>The connection string of Azurite, if the tests run on Microsoft's provider instead of Durahub.</summary>
    public static string? Reference => Environment.GetEnvironmentVariable("TEST_REFERENCE");

    /// <summary>The folder of this assembly is <c>bin/Durahub.Tests/CONFIGURATION</c>.</summary>
    public static string TestHost { get; } = Environment.GetEnvironmentVariable("TEST_HOST") ?? Path.Combine(
        AppContext.BaseDirectory, "../../Durahub.TestHost", new DirectoryInfo(AppContext.BaseDirectory).Name, "Durahub.TestHost.dll");

    private static string Required(string name) =>
        Environment.GetEnvironmentVariable(name) ?? throw new InvalidOperationException($"{name} is not set. Use dotnet/tests/run.");

    private static string ThisFile([CallerFilePath] string path = "") => path;
}
