FROM docker.io/library/node:26-slim AS pages
WORKDIR /app
COPY package*.json *.tgz ./
RUN npm install --no-audit --no-fund
COPY . .
# Vite reads the VITE_ variables of .env.production, but .env is not copied. To take a variable from
# --build-arg, from Compose or from your hosting platform, declare it here:
# ARG VITE_SUPPORT_URL
RUN npm run build
# The image gets what remains. A file that the next stage deleted would stay in its layers.
RUN find . \( -path './.*' -o -name '.env*' -o -name node_modules \) -prune -exec rm -r {} +

