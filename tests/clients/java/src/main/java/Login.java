import java.util.HashMap;
import java.util.Map;

/** How the client logs in: CLIENT_LOGIN="MECHANISM USER PASSWORD AUTHORITY", or not at all. */
final class Login {
    /** The settings of any client, to which others may be added. */
    static Map<String, Object> settings(String bootstrap) {
        Map<String, Object> settings = new HashMap<>();
        settings.put("bootstrap.servers", bootstrap);
        String login = System.getenv("CLIENT_LOGIN");
        if (login != null) {
            String[] words = login.split(" ");
            String module = words[0].equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
            settings.put("security.protocol", "SASL_SSL");
            settings.put("ssl.truststore.type", "PEM");
            settings.put("ssl.truststore.location", words[3]);
            if (words[0].equals("SSL")) {
                settings.put("security.protocol", "SSL");
                settings.put("ssl.keystore.type", "PEM");
                settings.put("ssl.keystore.location", words[2]);
                return settings;
            }
            settings.put("sasl.mechanism", words[0]);
            settings.put(
                "sasl.jaas.config",
                "org.apache.kafka.common.security." + module + " required username=\"" + words[1]
                    + "\" password=\"" + words[2] + "\";");
        }
        return settings;
    }
}
