import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.BufferedWriter;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStreamWriter;
import java.util.Base64;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/**
 * Reads lines of a reader's schema, a writer's schema and the writer's data in base64, between tabs. Prints for each both
 * schemas, the verdict, and the data in binary and in JSON; "-" stands for what is invalid or absent.
 */
public final class Oracle {
  public static void main(String[] arguments) throws IOException {
    var in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    try (var out = new BufferedWriter(new OutputStreamWriter(System.out, UTF_8))) {
      for (String line; (line = in.readLine()) != null; ) {
        String[] parts = line.split("\t", -1);
        Schema reader = parse(parts[0]);
        Schema writer = parse(parts[1]);
        String data;
        try {
          data = writer == null || parts[2].equals("-") ? "-\t-" : rewrite(writer, parts[2]);
        } catch (StackOverflowError recordHoldsItself) {
          data = "-\t-";
        }
        out.write(String.join("\t", print(reader), print(writer), verdict(reader, writer), data) + "\n");
      }
    }
  }

  static Schema parse(String text) {
    try {
      return new Schema.Parser().parse(text);
    } catch (RuntimeException invalid) {
      return null;
    }
  }

  static String print(Schema schema) {
    return schema == null ? "-" : schema.toString();
  }

  static String verdict(Schema reader, Schema writer) {
    if (reader == null || writer == null) {
      return "-";
    }
    try {
      return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name();
    } catch (org.apache.avro.AvroRuntimeException ambiguousAlias) {
      return "INCOMPATIBLE";
    }
  }

  static String rewrite(Schema schema, String data) throws IOException {
    var decoder = DecoderFactory.get().binaryDecoder(Base64.getDecoder().decode(data), null);
    var generic = new org.apache.avro.generic.GenericData().setFastReaderEnabled(false);
    Object datum = new GenericDatumReader<>(schema, schema, generic).read(null, decoder);
    var binary = new ByteArrayOutputStream();
    var json = new ByteArrayOutputStream();
    var factory = EncoderFactory.get();
    for (Encoder encoder : new Encoder[] {factory.directBinaryEncoder(binary, null), factory.jsonEncoder(schema, json)}) {
      new GenericDatumWriter<>(schema).write(datum, encoder);
      encoder.flush();
    }
    return Base64.getEncoder().encodeToString(binary.toByteArray()) + "\t" + json.toString(UTF_8);
  }
}
