// Loads root.pem, agent.pem and agent.key into Java's default key stores, and gets a URL with them.
// usage: java Connect.java FOLDER URL [EXTENSION]    with p12 or pfx, it loads these files of PKCS #12 instead

import java.io.InputStream;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

public class Connect {
    public static void main(String[] arguments) throws Exception {
        Path folder = Path.of(arguments[0]);
        boolean isPkcs12 = arguments.length > 2;
        char[] password = (isPkcs12 ? Files.readString(folder.resolve("pkcs12.password")).strip() : "unused").toCharArray();

        KeyStore own = emptyStore();
        KeyStore roots = emptyStore();
        if (isPkcs12) {
            own = KeyStore.getInstance(folder.resolve("agent." + arguments[2]).toFile(), password);
            roots = KeyStore.getInstance(folder.resolve("root." + arguments[2]).toFile(), password);
        } else {
            Certificate[] chain = certificates(folder.resolve("agent.pem"));
            own.setKeyEntry("agent", key(folder.resolve("agent.key"), chain[0].getPublicKey().getAlgorithm()), password, chain);
            for (Certificate root : certificates(folder.resolve("root.pem"))) {
                roots.setCertificateEntry("root-" + roots.size(), root);
            }
        }
        KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(own, password);
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(roots);

        SSLContext tls = SSLContext.getInstance("TLS");
        tls.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
        HttpsURLConnection connection = (HttpsURLConnection) URI.create(arguments[1]).toURL().openConnection(Proxy.NO_PROXY);
        connection.setSSLSocketFactory(tls.getSocketFactory());
        System.exit(connection.getResponseCode() == 200 ? 0 : 1);
    }

    private static KeyStore emptyStore() throws Exception {
        KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        return store;
    }

    private static Certificate[] certificates(Path file) throws Exception {
        try (InputStream input = Files.newInputStream(file)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(input).toArray(new Certificate[0]);
        }
    }

    private static PrivateKey key(Path file, String algorithm) throws Exception {
        byte[] der = Base64.getMimeDecoder().decode(Files.readString(file).replaceAll("-----[A-Z ]+-----", ""));
        return KeyFactory.getInstance(algorithm).generatePrivate(new PKCS8EncodedKeySpec(der));
    }
}
