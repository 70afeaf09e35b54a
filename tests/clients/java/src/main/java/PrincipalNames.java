import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Base64;
import javax.security.auth.x500.X500Principal;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/**
 * Names users as Kafka does. Each line of the input has a subject in DER and mapping rules, and each line of the
 * output the text of the subject and the user, or "-" if no rule matches. All are in base64.
 */
public final class PrincipalNames {
    public static void main(String[] arguments) throws Exception {
        StringBuilder output = new StringBuilder();
        for (String line : new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().toList()) {
            String[] words = line.split(" ");
            String subject = new X500Principal(Base64.getDecoder().decode(words[0])).getName();
            String rules = new String(Base64.getDecoder().decode(words[1]), UTF_8);
            String name;
            try {
                name = encode(SslPrincipalMapper.fromRules(rules).getName(subject));
            } catch (SslPrincipalMapper.NoMatchingRule none) {
                name = "-";
            }
            output.append(encode(subject)).append(' ').append(name).append('\n');
        }
        System.out.print(output);
    }

    private static String encode(String text) {
        return Base64.getEncoder().encodeToString(text.getBytes(UTF_8));
    }
}
