package orders;

import com.microsoft.durabletask.RetryPolicy;
import com.microsoft.durabletask.Task;
import com.microsoft.durabletask.TaskActivityContext;
import com.microsoft.durabletask.TaskFailedException;
import com.microsoft.durabletask.TaskOptions;
import com.microsoft.durabletask.TaskOrchestrationContext;
import java.time.Duration;
import java.time.OffsetDateTime;
import java.time.ZoneOffset;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.List;
import java.util.regex.Pattern;

/** The patterns of the manual. Their activities stand in for real services. */
final class Patterns {
    static void totalPrice(TaskOrchestrationContext ctx) {
        List<Task<Integer>> lookups = Arrays.stream(ctx.getInput(String[].class))
            .map(item -> ctx.callActivity("get_price", item, Integer.class))
            .toList();
        List<Integer> prices = ctx.allOf(lookups).await();
        ctx.complete(prices.stream().reduce(0, Integer::sum));
    }

    static void quote(TaskOrchestrationContext ctx) {
        String[] items = ctx.getInput(String[].class);
        String childId = ctx.getInstanceId() + "-price";
        int price = ctx.callSubOrchestrator("total_price", items, childId, Integer.class).await();
        int shipping = 5;
        ctx.complete(price + shipping);
    }

    static void notifyCustomer(TaskOrchestrationContext ctx) {
        String text = ctx.getInput(String.class);
        var policy = new TaskOptions(new RetryPolicy(3, Duration.ofSeconds(1))
            .setBackoffCoefficient(2)
            .setMaxRetryInterval(Duration.ofMinutes(1)));
        try {
            ctx.callActivity("send_sms", text, policy).await();
            ctx.complete("sent by SMS");
        } catch (TaskFailedException failure) {
            ctx.callActivity("send_mail", text).await();
            ctx.complete("sent by mail");
        }
    }

    static void review(TaskOrchestrationContext ctx) {
        var decision = ctx.waitForExternalEvent("decision", Boolean.class); // once, outside the loop
        for (int day = 0; day < 3; day++) {
            ctx.callActivity("send_mail", "Please review " + ctx.getInput(String.class)).await();
            Task<?> first = ctx.anyOf(decision, ctx.createTimer(Duration.ofDays(1))).await();
            if (first == decision) {
                ctx.complete(Boolean.TRUE.equals(decision.await()) ? "approved" : "rejected");
                return;
            }
        }
        ctx.complete("expired");
    }

    static void trip(TaskOrchestrationContext ctx) {
        var attempted = new ArrayDeque<String>();
        try {
            for (String part : ctx.getInput(String[].class)) {
                String booking = ctx.getInstanceId() + "/" + part;
                attempted.addFirst(booking);
                ctx.callActivity("book", booking).await();
            }
            ctx.complete("booked");
        } catch (TaskFailedException failure) {
            for (String booking : attempted) {
                ctx.callActivity("release", booking).await();
            }
            ctx.complete("not booked");
        }
    }

    static void trackParcel(TaskOrchestrationContext ctx) {
        int check = ctx.getInput(Integer.class);
        if (ctx.callActivity("is_delivered", check, Boolean.class).await()) {
            ctx.complete("delivered at check " + check);
            return;
        }
        ctx.createTimer(ctx.getCurrentInstant().atZone(ZoneOffset.UTC).plusSeconds(2)).await();
        ctx.continueAsNew(check + 1, true); // true keeps unread events
    }

    static void dailyReport(TaskOrchestrationContext ctx) {
        var found = Pattern.compile("\\d{4}-\\d\\d-\\d\\dT\\d\\d:\\d\\d:\\d\\d").matcher(ctx.getInstanceId());
        if (!found.find()) {
            throw new IllegalStateException("the id has no planned time; start this with a schedule");
        }
        var planned = OffsetDateTime.parse(found.group() + "Z");
        ctx.callActivity("send_mail", "Report for " + planned.toLocalDate()).await();
    }

    static Void sendSms(TaskActivityContext ctx) {
        System.out.println("The SMS gateway is down.");
        throw new IllegalStateException("the SMS gateway is down");
    }

    static Void sendMail(TaskActivityContext ctx) {
        System.out.println("Mail: " + ctx.getInput(String.class));
        return null;
    }

    static Void book(TaskActivityContext ctx) {
        String booking = ctx.getInput(String.class);
        if (booking.endsWith("/yacht")) {
            throw new IllegalStateException("no yacht is free");
        }
        System.out.println("Booked " + booking + ".");
        return null;
    }

    static Void release(TaskActivityContext ctx) {
        System.out.println("Released " + ctx.getInput(String.class) + ".");
        return null;
    }

    static void addTo(Worker worker) {
        worker.addOrchestration("total_price", Patterns::totalPrice);
        worker.addOrchestration("quote", Patterns::quote);
        worker.addOrchestration("notify", Patterns::notifyCustomer);
        worker.addOrchestration("review", Patterns::review);
        worker.addOrchestration("trip", Patterns::trip);
        worker.addOrchestration("track_parcel", Patterns::trackParcel);
        worker.addOrchestration("daily_report", Patterns::dailyReport);
        worker.addOrchestration("subscription", Subscription::run);
        worker.addActivity("get_price", ctx -> 10 * ctx.getInput(String.class).length());
        worker.addActivity("send_sms", Patterns::sendSms);
        worker.addActivity("send_mail", Patterns::sendMail);
        worker.addActivity("book", Patterns::book);
        worker.addActivity("release", Patterns::release);
        worker.addActivity("is_delivered", ctx -> ctx.getInput(Integer.class) >= 3);
        worker.addActivity("bill", Subscription::bill);
    }
}
