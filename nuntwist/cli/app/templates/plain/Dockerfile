# Serves the application on $PORT. Set NUN_USER and NUN_PWD.
# Mount a volume at /data, unless NUN_OPLOG keeps the data in PostgreSQL.
FROM docker.io/library/python:3.15-slim
ENV PATH=/opt/venv/bin:$PATH PYTHONUNBUFFERED=1
WORKDIR /app
COPY requirements.txt *.whl ./
RUN ls nuntwist-*.whl || { echo "Copy the wheel of nuntwist beside the Dockerfile."; exit 1; }; \
    useradd --uid 3012 --create-home nuntwist \
    && install --directory --owner=nuntwist /data \
    && python -m venv /opt/venv \
    && pip install --no-cache-dir dumb-init nuntwist-*.whl --requirement requirements.txt \
    && twistd --help > /dev/null
COPY . .
RUN chmod -R a+rX .
# Whatever $PORT is, the node also listens on 127.0.0.1:3013, where `nun-db backup` looks for it.
ENV NUN_DBS_DIR=/data NUN_HTTP_ADDR=127.0.0.1:3013
# With this, a server refuses to start without a volume, even if a platform skips the entry point.
ENV NUNTWIST_CONTAINER=yes
EXPOSE 3013
# The check uses a plain socket, because http.client would double its memory.
HEALTHCHECK --interval=10s --start-period=5m CMD ["python", "-I", "-S", "-c", \
    "import os, socket; node = socket.create_connection((b'127.0.0.1', int(os.getenv('PORT') or 3013)), 25); node.sendall(b'GET /readyz HTTP/1.0\\r\\nHost: 127.0.0.1\\r\\n\\r\\n'); response = node.makefile('rb').read(); raise SystemExit(response[9:12] != b'200')"]
# dumb-init reaps orphaned processes. The module gives /data to the user nuntwist, and drops root.
ENTRYPOINT ["dumb-init", "--single-child", "python", "-I", "-m", "nuntwist.cli.app.entrypoint"]
CMD ["nun-db", "serve", "/app"]
