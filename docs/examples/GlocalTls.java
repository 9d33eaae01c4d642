// Builds a TLS 1.3 context from the files that 'glocal join' or 'glocal enrol' has saved. It needs Java 11, and no library.
//
// To test a connection: java GlocalTls.java FOLDER HOST NATS_PORT

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.Principal;
import java.security.PrivateKey;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import java.util.List;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSession;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509ExtendedKeyManager;

public final class GlocalTls {
    private static final int TIMEOUT_MS = 30_000;

    /**
     * Returns a context for a folder with root.pem, agent.pem and agent.key. Each new connection reads the certificate
     * again, so the application needs no restart after 'glocal renew'.
     */
    public static SSLContext context(Path folder) throws IOException, GeneralSecurityException {
        KeyStore roots = KeyStore.getInstance("PKCS12");
        roots.load(null, null);
        for (X509Certificate root : readCertificates(folder.resolve("root.pem"))) {
            roots.setCertificateEntry("root-" + roots.size(), root);
        }
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(roots);

        SSLContext context = SSLContext.getInstance("TLSv1.3");
        context.init(new KeyManager[] {new RenewedIdentity(folder)}, trust.getTrustManagers(), null);
        return context;
    }

    /** Connects to a broker's NATS port, and waits for the response to a PING. */
    public static void main(String[] arguments) throws IOException, GeneralSecurityException {
        if (arguments.length != 3) {
            System.err.println("usage: java GlocalTls.java FOLDER HOST NATS_PORT");
            System.exit(2);
        }
        SSLContext context = context(Path.of(arguments[0]));
        SSLSession session = ping(context, arguments[1], Integer.parseInt(arguments[2]));
        System.out.println(session.getProtocol() + ": the broker accepts this client");
    }

    /** Does the first steps of a NATS client: it reads INFO in plain text, starts TLS, and sends CONNECT and PING. */
    static SSLSession ping(SSLContext context, String host, int port) throws IOException {
        try (Socket plain = new Socket(host, port)) {
            plain.setSoTimeout(TIMEOUT_MS);
            readLine(plain);
            SSLSocket socket = (SSLSocket) context.getSocketFactory().createSocket(plain, host, port, true);
            SSLParameters parameters = socket.getSSLParameters();
            parameters.setEndpointIdentificationAlgorithm("HTTPS");
            socket.setSSLParameters(parameters);

            // In TLS 1.3, only a response shows that the broker has accepted the certificate.
            socket.getOutputStream().write("CONNECT {\"verbose\":false}\r\nPING\r\n".getBytes(UTF_8));
            String response = readLine(socket);
            if (!"PONG".equals(response)) {
                throw new IOException("the broker has responded with " + response);
            }
            return socket.getSession();
        }
    }

    private static String readLine(Socket socket) throws IOException {
        return new BufferedReader(new InputStreamReader(socket.getInputStream(), UTF_8)).readLine();
    }

    private static X509Certificate[] readCertificates(Path file) throws IOException, GeneralSecurityException {
        try (InputStream input = Files.newInputStream(file)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(input).toArray(new X509Certificate[0]);
        }
    }

    private static PrivateKey readKey(Path file, String algorithm) throws IOException, GeneralSecurityException {
        String base64 = Files.readString(file).replaceAll("-----[A-Z ]+-----", "");
        byte[] der = Base64.getMimeDecoder().decode(base64);
        return KeyFactory.getInstance(algorithm).generatePrivate(new PKCS8EncodedKeySpec(der));
    }

    /** Presents the certificate that agent.pem has now. A renewal keeps the key. */
    private static final class RenewedIdentity extends X509ExtendedKeyManager {
        private static final String ALIAS = "agent";
        private final Path certificateFile;
        private final PrivateKey key;

        RenewedIdentity(Path folder) throws IOException, GeneralSecurityException {
            certificateFile = folder.resolve("agent.pem");
            String algorithm = readCertificates(certificateFile)[0].getPublicKey().getAlgorithm();
            key = readKey(folder.resolve("agent.key"), algorithm);
        }

        @Override
        public X509Certificate[] getCertificateChain(String alias) {
            try {
                return readCertificates(certificateFile);
            } catch (IOException | GeneralSecurityException error) {
                throw new IllegalStateException("cannot read " + certificateFile, error);
            }
        }

        @Override
        public PrivateKey getPrivateKey(String alias) {
            return key;
        }

        @Override
        public String chooseClientAlias(String[] keyTypes, Principal[] issuers, Socket socket) {
            return List.of(keyTypes).contains(key.getAlgorithm()) ? ALIAS : null;
        }

        @Override
        public String chooseEngineClientAlias(String[] keyTypes, Principal[] issuers, SSLEngine engine) {
            return chooseClientAlias(keyTypes, issuers, null);
        }

        @Override
        public String[] getClientAliases(String keyType, Principal[] issuers) {
            return keyType.equals(key.getAlgorithm()) ? new String[] {ALIAS} : null;
        }

        @Override
        public String chooseServerAlias(String keyType, Principal[] issuers, Socket socket) {
            return null;
        }

        @Override
        public String[] getServerAliases(String keyType, Principal[] issuers) {
            return null;
        }
    }
}
