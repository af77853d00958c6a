FROM python:3.11-slim
WORKDIR /opt/accounts
COPY requirements.txt .
RUN pip install --no-cache-dir -r requirements.txt && install -d -o nobody -m 700 /data
COPY accounts accounts
ENV ACCOUNTS_DATA=/data ACCOUNTS_ADDRESS=0.0.0.0:3020 PYTHONUNBUFFERED=1
USER nobody
STOPSIGNAL SIGINT
CMD ["python", "-m", "accounts"]
