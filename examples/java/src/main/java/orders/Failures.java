package orders;

import com.microsoft.durabletask.TaskActivity;
import java.util.ArrayList;
import java.util.List;

/** Prepares the exceptions of an activity for the SDK, which reports only their type, message and stack trace. */
final class Failures {
    /** A chain of causes can be a circle. */
    private static final int CAUSES_MAX = 10;

    static TaskActivity reportedInFull(TaskActivity activity) {
        return ctx -> {
            try {
                return activity.run(ctx);
            } catch (Throwable error) {
                if (error.getMessage() == null) {
                    // The SDK would end the thread of the worker. The wrapper's message is the name of the type.
                    var wrapper = new RuntimeException(error);
                    addCausesToStackTrace(wrapper);
                    throw wrapper;
                }
                addCausesToStackTrace(error);
                throw error;
            }
        };
    }

    /** A wrapper with a longer message would change the type, which an orchestration may check. */
    private static void addCausesToStackTrace(Throwable error) {
        var lines = new ArrayList<>(List.of(error.getStackTrace()));
        Throwable cause = error.getCause();
        for (int count = 0; cause != null && count < CAUSES_MAX; count++) {
            // This line reads: Caused by java.lang.NumberFormatException.<init>(its message)
            lines.add(new StackTraceElement("Caused by " + cause.getClass().getName(), "<init>", cause.getMessage(), -1));
            lines.addAll(List.of(cause.getStackTrace()));
            cause = cause.getCause();
        }
        error.setStackTrace(lines.toArray(StackTraceElement[]::new));
    }
}
