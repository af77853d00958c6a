# Serves the application on $PORT. Mount a volume at /data, and set NUN_USER and NUN_PWD.
FROM docker.io/library/python:3.11-slim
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
ENV NUN_DBS_DIR=/data ACCOUNTS_DATA=/data/accounts NUN_HTTP_ADDR=127.0.0.1:3013
EXPOSE 3013
HEALTHCHECK --interval=10s --start-period=5m CMD ["python", "-I", "-S", "-c", \
    "import http.client, os, sys; node = http.client.HTTPConnection('127.0.0.1', int(os.getenv('PORT') or 3013)); node.request('GET', '/readyz'); sys.exit(node.getresponse().status != 200)"]
# dumb-init reaps orphaned processes. The module gives /data to the user nuntwist, and drops root.
ENTRYPOINT ["dumb-init", "--single-child", "python", "-I", "-m", "nuntwist.cli.app.entrypoint"]
CMD ["nun-db", "serve", "/app"]
