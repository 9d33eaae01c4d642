// Connects to a NATS port once for each line of input, always with the same SSLContext, and prints the serial number of
// the certificate that it has presented.
//
// usage: java Serials PORT example FOLDER    the context of docs/examples/GlocalTls.java
//        java Serials PORT default           the key stores that the properties javax.net.ssl.* name
//        java Serials PORT tls12             the protocol that the keystore options of the NATS client select

import java.nio.file.Path;
import java.security.cert.X509Certificate;
import java.util.Scanner;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSession;

public class Serials {
    public static void main(String[] arguments) throws Exception {
        SSLContext context = context(arguments);
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            input.nextLine();
            SSLSession session = GlocalTls.ping(context, "127.0.0.1", Integer.parseInt(arguments[0]));
            X509Certificate leaf = (X509Certificate) session.getLocalCertificates()[0];
            System.out.printf("%X%n", leaf.getSerialNumber());
        }
    }

    private static SSLContext context(String[] arguments) throws Exception {
        switch (arguments[1]) {
            case "example":
                return GlocalTls.context(Path.of(arguments[2]));
            case "default":
                return SSLContext.getDefault();
            case "tls12":
                SSLContext context = SSLContext.getInstance("TLSv1.2");
                context.init(null, null, null);
                return context;
            default:
                throw new IllegalArgumentException(arguments[1]);
        }
    }
}
