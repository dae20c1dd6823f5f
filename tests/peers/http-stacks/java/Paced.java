import java.io.FilterInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.locks.LockSupport;

/** A stream that is read at full speed, or at 2 MB a second. */
final class Paced extends FilterInputStream {
  private final boolean slow;

  Paced(InputStream source, String pace) {
    super(source);
    slow = pace.equals("slow");
  }

  static Paced open(Path file, String pace) throws IOException {
    return new Paced(Files.newInputStream(file), pace);
  }

  @Override
  public int read(byte[] buffer, int offset, int length) throws IOException {
    int count = super.read(buffer, offset, length);
    if (slow) {
      LockSupport.parkNanos(count * 500L);
    }
    return count;
  }

  /** Copies all bytes in writes that span several HTTP/2 frames, and closes this stream. */
  void copyTo(OutputStream sink) throws IOException {
    try (this) {
      var block = new byte[1 << 16];
      for (int count; (count = readNBytes(block, 0, block.length)) > 0; ) {
        sink.write(block, 0, count);
      }
    }
  }

  void store(Path file) throws IOException {
    try (var sink = Files.newOutputStream(file)) {
      copyTo(sink);
    }
  }
}
