// Connects to a NATS port once for each line of input, always with the same SSLContext, and prints the serial number of
// the certificate that it has presented.
//
// usage: java Serials FOLDER ENROLL_PORT NATS_PORT MODE
//   example   the context of docs/examples/GlocalTls.java
//   default   the key stores that the properties javax.net.ssl.* name
//   tls12     the protocol that the keystore options of the NATS client select
//   main      only runs the example's own connection test

import java.nio.file.Path;
import java.security.cert.X509Certificate;
import java.util.Scanner;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSession;
import javax.net.ssl.SSLSocket;

public class Serials {
    public static void main(String[] arguments) throws Exception {
        Path folder = Path.of(arguments[0]);
        String natsPort = arguments[2];
        String mode = arguments[3];
        warmUp(folder, Integer.parseInt(arguments[1]));
        if (mode.equals("main")) {
            GlocalTls.main(new String[] {folder.toString(), "127.0.0.1", natsPort});
            return;
        }
        SSLContext context = context(mode, folder);
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            input.nextLine();
            SSLSession session = GlocalTls.ping(context, "127.0.0.1", Integer.parseInt(natsPort));
            X509Certificate leaf = (X509Certificate) session.getLocalCertificates()[0];
            System.out.printf("%X%n", leaf.getSerialNumber());
        }
    }

    /** Loads the classes of TLS. On a busy machine, that takes longer than the NATS port allows for a handshake. */
    private static void warmUp(Path folder, int port) throws Exception {
        try (SSLSocket socket = (SSLSocket) GlocalTls.context(folder).getSocketFactory().createSocket("127.0.0.1", port)) {
            socket.startHandshake();
        }
    }

    private static SSLContext context(String mode, Path folder) throws Exception {
        switch (mode) {
            case "example":
                return GlocalTls.context(folder);
            case "default":
                return SSLContext.getDefault();
            case "tls12":
                SSLContext context = SSLContext.getInstance("TLSv1.2");
                context.init(null, null, null);
                return context;
            default:
                throw new IllegalArgumentException(mode);
        }
    }
}
