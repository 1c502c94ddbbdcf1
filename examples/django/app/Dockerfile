FROM debian:12-slim
RUN apt-get update && apt-get install --yes --no-install-recommends gunicorn python3-django python3-psycopg2
ENV DJANGO_SETTINGS_MODULE=files.settings PYTHONUNBUFFERED=1
WORKDIR /app
COPY . .
USER 1000
CMD ["gunicorn", "--bind", ":8000", "--threads", "4", "django.core.wsgi:get_wsgi_application()"]
