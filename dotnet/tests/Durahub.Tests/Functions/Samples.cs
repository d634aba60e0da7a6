namespace Durahub.Tests.Functions;

/// <summary>The parts of <c>dotnet/samples</c> that run without a container.</summary>
public static class Samples
{
    /// <summary>The host name that the Dockerfile of a sample sets. It is empty if there is none.</summary>
    public static string HostName(string sample) =>
        Lines($"{sample}/Dockerfile").SingleOrDefault(it => it.StartsWith("ENV WEBSITE_HOSTNAME=", StringComparison.Ordinal))?.Split('=')[1] ?? "";

    /// <summary>Starts the preStop hook of <c>kubernetes.yaml</c>. Only its port and the folder of its key differ.</summary>
    public static Child StartHook(FunctionsHost host, string folder, string masterKey)
    {
        string[] command = [.. Lines("kubernetes.yaml").SkipWhile(it => it.Trim() != "preStop:").SkipWhile(it => it.Trim() != "command:").Skip(1)];
        Assert.Equal(["- /bin/bash", "- -c", "- |"], command.Take(3).Select(it => it.Trim()));
        string indent = new(' ', command[2].Length - 1);
        string script = string.Join('\n', command.Skip(3).TakeWhile(it => it == "" || it.StartsWith(indent, StringComparison.Ordinal)));

        void Replace(string inPod, string here)
        {
            Assert.Contains(inPod, script, StringComparison.Ordinal);
            script = script.Replace(inPod, here, StringComparison.Ordinal);
        }

        Replace("127.0.0.1/80 ", $"127.0.0.1/{new Uri(host.Address).Port} ");
        Replace("/etc/drain", folder);
        File.WriteAllText(Path.Combine(folder, "master-key"), masterKey);
        return new Child("/bin/bash", ["-c", script]);
    }

    private static string[] Lines(string file) => File.ReadAllLines(Path.Combine(Setup.Sources, "../samples", file));
}
