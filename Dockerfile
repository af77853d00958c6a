# One node; docs/operations/node.md tells how to build and run it.
# All dependencies have wheels for this Python, so nothing is compiled.
FROM python:3.15-slim AS build
COPY . /source
RUN python -m venv /opt/nuntwist
RUN /opt/nuntwist/bin/pip install --no-cache-dir --constraint /source/constraints.txt dumb-init "/source[accounts,s3,nats,postgres]"
# Twisted keeps a list of its plugins beside them, where the user below may not write.
RUN /opt/nuntwist/bin/twistd --help > /dev/null

FROM python:3.15-slim
RUN useradd --uid 3012 --user-group --no-create-home --home-dir /data --shell /usr/sbin/nologin nuntwist \
    && install --directory --owner=nuntwist --group=nuntwist --mode=700 /data
COPY --from=build /opt/nuntwist /opt/nuntwist
# With addresses that others reach, a node without NUN_USER and NUN_PWD does not start.
ENV PATH=/opt/nuntwist/bin:$PATH \
    NUNTWIST_CONTAINER=yes \
    NUN_DBS_DIR=/data \
    NUN_WS_ADDR=0.0.0.0:3012 \
    NUN_HTTP_ADDR=0.0.0.0:3013 \
    NUN_TCP_ADDR=0.0.0.0:3014 \
    NUN_METRICS_ADDR=0.0.0.0:3015
WORKDIR /data
# /data is no VOLUME, because each new container would get an empty one. Instead, NUNTWIST_CONTAINER
# makes the node refuse to start unless a volume is mounted there.
EXPOSE 3012 3013 3014 3015
# The check uses a plain socket, because http.client would double its memory.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m --retries=3 \
    CMD ["python", "-I", "-S", "-c", "import socket; node = socket.create_connection((b'127.0.0.1', 3015), 4); node.sendall(b'GET /readyz HTTP/1.0\\r\\nHost: 127.0.0.1\\r\\n\\r\\n'); response = node.makefile('rb').read(); print(response.partition(b'\\r\\n\\r\\n')[2].decode()); raise SystemExit(response[9:12] != b'200')"]
# dumb-init reaps orphaned processes. The module gives /data to the user nuntwist, and drops root.
ENTRYPOINT ["dumb-init", "--single-child", "python", "-I", "-m", "nuntwist.cli.app.entrypoint"]
CMD ["twistd", "-n", "--pidfile=", "nundb"]
