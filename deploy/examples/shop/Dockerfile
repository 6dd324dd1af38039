FROM python:3.11-slim
RUN pip install --no-cache-dir gunicorn psycopg2-binary
WORKDIR /app
COPY app.py .
CMD ["python", "-m", "gunicorn", "--bind", ":8000", "--threads", "4", "app"]
