// Connects to an HTTP port once for each line of input, always with the same SSLContext, and prints the serial number of
// the certificate that it has presented.
//
// usage: java Serials PORT example FOLDER    the context of docs/examples/GlocalTls.java
//        java Serials PORT default           the key stores that the properties javax.net.ssl.* name
//        java Serials PORT tls12             the protocol that the keystore options of the NATS client select

import java.io.IOException;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Path;
import java.security.cert.X509Certificate;
import java.util.Scanner;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;

public class Serials {
    public static void main(String[] arguments) throws Exception {
        SSLContext context = context(arguments);
        Scanner input = new Scanner(System.in);
        while (input.hasNextLine()) {
            input.nextLine();
            X509Certificate leaf = connect(context, arguments[0]);
            System.out.printf("%X%n", leaf.getSerialNumber());
        }
    }

    private static X509Certificate connect(SSLContext context, String port) throws IOException {
        URI streams = URI.create("https://127.0.0.1:" + port + "/v1/streams");
        HttpsURLConnection connection = (HttpsURLConnection) streams.toURL().openConnection(Proxy.NO_PROXY);
        connection.setSSLSocketFactory(context.getSocketFactory());
        connection.connect();
        X509Certificate leaf = (X509Certificate) connection.getLocalCertificates()[0];
        if (connection.getResponseCode() != 200) {
            throw new IOException("status " + connection.getResponseCode());
        }
        connection.disconnect();
        return leaf;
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
