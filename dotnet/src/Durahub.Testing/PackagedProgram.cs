using System.Runtime.InteropServices;

namespace Durahub.Testing;

/// <summary>Finds the binary that NuGet has copied beside the tests. PATH is not searched: it may have another version.</summary>
internal static class PackagedProgram
{
    public static string Find()
    {
        string system = OperatingSystem.IsWindows() ? "win" : OperatingSystem.IsMacOS() ? "osx" : "linux";
        string runtime = $"{system}-{RuntimeInformation.ProcessArchitecture}".ToLowerInvariant();
        string name = OperatingSystem.IsWindows() ? "durahub.exe" : "durahub";
        string folder = Path.GetDirectoryName(typeof(PackagedProgram).Assembly.Location) ?? AppContext.BaseDirectory;

        // A build for one runtime has no folder "runtimes".
        string[] places = [Path.Combine(folder, "runtimes", runtime, "native", name), Path.Combine(folder, name)];
        string path = places.FirstOrDefault(File.Exists) ?? throw new FileNotFoundException(
            $"Durahub.Testing has no binary for {runtime} in {folder}. Build the package on this platform, or set ProgramPath.",
            places[0]);

        // A zip file loses this right, for example between two jobs of a pipeline.
        if (!OperatingSystem.IsWindows() && !File.GetUnixFileMode(path).HasFlag(UnixFileMode.UserExecute))
        {
            File.SetUnixFileMode(path, File.GetUnixFileMode(path) | UnixFileMode.UserExecute);
        }

        return path;
    }
}
