import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import okhttp3.MediaType;
import okhttp3.OkHttpClient;
import okhttp3.Protocol;
import okhttp3.Request;
import okhttp3.RequestBody;
import okio.BufferedSink;

/**
 * Clients okhttp|jdk ARGUMENTS [ROOT]. See ../README.md. The JDK cannot start HTTP/2 with prior
 * knowledge, so it needs TLS for that version, and the file of the root certificate.
 */
final class Clients {
  static final Duration TIMEOUT = Duration.ofMinutes(1);

  interface Client {
    /** Returns the status. */
    int transfer(boolean isUpload, String url, Path file, String pace) throws Exception;
  }

  public static void main(String[] arguments) throws Exception {
    boolean http2 = arguments[1].equals("2");
    Client client;
    if (arguments[0].equals("okhttp")) {
      client = okHttp(http2 ? Protocol.H2_PRIOR_KNOWLEDGE : Protocol.HTTP_1_1);
    } else if (http2) {
      client = jdk(HttpClient.newBuilder().sslContext(trusting(Path.of(arguments[4]))).build());
    } else {
      client = jdk(HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build());
    }
    var threads = new ArrayList<Thread>();
    for (var line : Files.readAllLines(Path.of(arguments[3]))) {
      var thread = new Thread(() -> report(client, arguments[2], line.split(" ")));
      thread.start();
      threads.add(thread);
    }
    for (var thread : threads) {
      thread.join();
    }
    // OkHttp's threads would keep the process for another minute.
    System.exit(0);
  }

  static void report(Client client, String url, String[] words) {
    var file = Path.of(words[2]);
    try {
      int status = client.transfer(words[0].equals("PUT"), url + words[1], file, words[3]);
      System.out.println(file + " " + status);
    } catch (Exception error) {
      System.out.println(file + " " + error + ", caused by " + error.getCause());
    }
  }

  static Client okHttp(Protocol protocol) {
    var client = new OkHttpClient.Builder().protocols(List.of(protocol))
        .connectTimeout(TIMEOUT).readTimeout(TIMEOUT).writeTimeout(TIMEOUT).build();
    return (isUpload, url, file, pace) -> {
      var request = new Request.Builder().url(url);
      if (isUpload) {
        request.put(new RequestBody() {
          @Override
          public MediaType contentType() {
            return null;
          }

          @Override
          public long contentLength() throws IOException {
            return Files.size(file);
          }

          @Override
          public void writeTo(BufferedSink sink) throws IOException {
            Paced.open(file, pace).copyTo(sink.outputStream());
          }
        });
      }
      try (var response = client.newCall(request.build()).execute()) {
        if (!isUpload) {
          new Paced(response.body().byteStream(), pace).store(file);
        }
        return response.code();
      }
    };
  }

  static Client jdk(HttpClient client) {
    return (isUpload, url, file, pace) -> {
      var request = HttpRequest.newBuilder(URI.create(url)).timeout(TIMEOUT);
      if (isUpload) {
        request.PUT(BodyPublishers.ofInputStream(() -> {
          try {
            return Paced.open(file, pace);
          } catch (IOException error) {
            throw new UncheckedIOException(error);
          }
        }));
      }
      var response = client.send(request.build(), BodyHandlers.ofInputStream());
      if (response.version() != client.version()) {
        throw new IOException("the response has the version " + response.version());
      }
      if (!isUpload) {
        new Paced(response.body(), pace).store(file);
      }
      return response.statusCode();
    };
  }

  static SSLContext trusting(Path root) throws Exception {
    var roots = KeyStore.getInstance(KeyStore.getDefaultType());
    roots.load(null);
    try (var pem = Files.newInputStream(root)) {
      var certificate = CertificateFactory.getInstance("X.509").generateCertificate(pem);
      roots.setCertificateEntry("root", certificate);
    }
    var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
    trust.init(roots);
    var context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }
}
