services:
  web:
    image: nginx:1.0
    ports: ["8080:80"]
    volumes: ["pages:/srv/www"]
    depends_on: [worker]

  worker:
    image: oven/bun:1.3
    command: [bun, /app/worker.ts]
    working_dir: /pages
    environment:
      DB_HOST: shop_db_1
      DB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - ./worker.ts:/app/worker.ts:ro
      - pages:/pages
    depends_on:
      db: { condition: service_healthy }

  db:
    image: postgres:15
    container_name: shop_db_1
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -h, localhost]
      interval: 2s

volumes:
  data:
  pages:
