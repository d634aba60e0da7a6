namespace Microsoft.Azure.WebJobs.Script.Workers;

/// <summary>The Functions host's exception for the calls of a language worker that has crashed. The cause has its last output.</summary>
internal sealed class WorkerProcessExitException(string program, int code)
    : Exception($"{program} exited with code {code} (0x{code:X})", new IOException("the last output of the worker"));
