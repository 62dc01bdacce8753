"""Prepares the database for a release. It only adds, so that the releases before go on working."""

import os
from pathlib import Path

import psycopg
from psycopg.sql import SQL, Identifier

user, password = os.environ["PGUSER"], Path("/run/secrets/db_password").read_text()
admin_password = Path("/run/secrets/postgres_password").read_text().strip()

with psycopg.connect(user="postgres", password=admin_password) as db:
    roles = {name for [name] in db.execute("SELECT rolname FROM pg_roles")}
    if "shop" not in roles:
        db.execute("CREATE ROLE shop")
    if user not in roles:
        create = SQL("CREATE USER {} PASSWORD {} IN ROLE shop")
        db.execute(create.format(Identifier(user), password))
    db.execute("CREATE TABLE IF NOT EXISTS orders (id bigint GENERATED ALWAYS AS IDENTITY)")
    db.execute("GRANT SELECT, INSERT ON orders TO shop")

# This stops a release that has a new DB_PASSWORD without a new DB_USER.
psycopg.connect(password=password).close()
