import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Path;
import java.util.List;
import org.apache.catalina.connector.Connector;
import org.apache.catalina.startup.Tomcat;
import org.apache.coyote.http2.Http2Protocol;
import org.eclipse.jetty.http2.server.HTTP2CServerConnectionFactory;
import org.eclipse.jetty.io.Content;
import org.eclipse.jetty.server.Handler;
import org.eclipse.jetty.server.HttpConfiguration;
import org.eclipse.jetty.server.HttpConnectionFactory;
import org.eclipse.jetty.server.Request;
import org.eclipse.jetty.server.Response;
import org.eclipse.jetty.server.Server;
import org.eclipse.jetty.server.ServerConnector;
import org.eclipse.jetty.util.Callback;

/** Servers tomcat|jetty ARGUMENTS. See ../README.md. */
record Servers(Path directory, List<Integer> ports) {
  public static void main(String[] arguments) throws Exception {
    var ports = List.of(Integer.valueOf(arguments[2]), Integer.valueOf(arguments[3]));
    var servers = new Servers(Path.of(arguments[1]), ports);
    if (arguments[0].equals("tomcat")) {
      servers.runTomcat();
    } else {
      servers.runJetty();
    }
  }

  void serve(String method, String path, InputStream request, OutputStream response)
      throws IOException {
    var segments = path.split("/");
    var file = directory.resolve(segments[2]);
    if (method.equals("PUT")) {
      new Paced(request, segments[1]).store(file);
    } else {
      Paced.open(file, segments[1]).copyTo(response);
    }
    response.close();
  }

  void runTomcat() throws Exception {
    var tomcat = new Tomcat();
    tomcat.setBaseDir(directory.toString());
    for (int port : ports) {
      var connector = new Connector();
      connector.setProperty("address", "127.0.0.1");
      connector.setPort(port);
      connector.addUpgradeProtocol(new Http2Protocol());
      tomcat.getService().addConnector(connector);
    }
    var servlet = new HttpServlet() {
      @Override
      protected void service(HttpServletRequest request, HttpServletResponse response)
          throws IOException {
        serve(request.getMethod(), request.getRequestURI(), request.getInputStream(),
            response.getOutputStream());
      }
    };
    Tomcat.addServlet(tomcat.addContext("", null), "files", servlet).addMapping("/*");
    tomcat.start();
    tomcat.getServer().await();
  }

  void runJetty() throws Exception {
    var server = new Server();
    var http2 = new HTTP2CServerConnectionFactory(new HttpConfiguration());
    var protocols = List.of(new HttpConnectionFactory(), http2);
    for (int index = 0; index < ports.size(); index++) {
      var connector = new ServerConnector(server, protocols.get(index));
      connector.setHost("127.0.0.1");
      connector.setPort(ports.get(index));
      server.addConnector(connector);
    }
    server.setHandler(new Handler.Abstract() {
      @Override
      public boolean handle(Request request, Response response, Callback done) throws IOException {
        serve(request.getMethod(), request.getHttpURI().getPath(),
            Content.Source.asInputStream(request), Content.Sink.asOutputStream(response));
        done.succeeded();
        return true;
      }
    });
    server.start();
  }
}
