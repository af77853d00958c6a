FROM docker.io/library/node:24-slim AS pages
WORKDIR /app
COPY package*.json *.tgz ./
RUN npm install --no-audit --no-fund
COPY . .
RUN npm run build

