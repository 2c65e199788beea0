package table;

import java.util.List;

/** How one client is to connect. A cell with a password also uses TLS. */
record Cell(String name, String port, boolean isManual, List<Integer> ports, String password) {
  static final String HOST = "127.0.0.1";
  static final String MASTER = "mymaster";

  boolean isSecure() {
    return password != null;
  }

  List<String> addresses() {
    return ports.stream().map(number -> HOST + ":" + number).toList();
  }
}
