# A Loggos for tests. Other services use loggos:9092, and the host uses 127.0.0.1:$KAFKA_HOST_PORT.
services:
  loggos:
    image: loggos:0.10.0
    command:
      - serve
      - --set=listeners=PLAINTEXT://0.0.0.0:9092,HOST://0.0.0.0:9094
      - --set=listener.security.protocol.map=HOST:PLAINTEXT
      - --set=advertised.listeners=PLAINTEXT://loggos:9092,HOST://127.0.0.1:${KAFKA_HOST_PORT:-9092}
    ports:
      - 127.0.0.1:${KAFKA_HOST_PORT:-9092}:9094
