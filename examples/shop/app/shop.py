"""A shop that takes orders and counts them. PGHOST, PGDATABASE and PGUSER name its database."""

from pathlib import Path

from flask import Flask
from psycopg_pool import ConnectionPool

app = Flask(__name__)
login = {"password": Path("/run/secrets/db_password").read_text()}
pool = ConnectionPool(kwargs=login, min_size=1, check=ConnectionPool.check_connection, open=True)
pool.wait(timeout=20)  # A release that cannot log in fails here, before it gets a request.


@app.get("/health")
def health():
    return "ok\n"


@app.get("/")
def welcome():
    with pool.connection() as db:
        [count] = db.execute("SELECT count(*) FROM orders").fetchone()
    return f"Welcome! Orders so far: {count}\n"


@app.post("/orders")
def order():
    with pool.connection() as db:
        [number] = db.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
    return f"Order {number}\n"
