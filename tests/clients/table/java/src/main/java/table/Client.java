package table;

/** A library behind the driver's operations, which workers.py describes. */
interface Client {
  Object call(String operation, String key, String value) throws Exception;
}
