import asyncio
import inspect

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from rekindle import sql
from tools.cluster.postgres import Postgres

SERVER_DRIVERS = ["postgresql+psycopg", "postgresql+asyncpg"]


class Database:
    """The engine under test, which may be async, and a sync one through which the test looks at the tables."""

    def __init__(self, url, driver):
        self.url = url.replace("postgresql:", "postgresql+psycopg:")
        self.plain = sa.create_engine(self.url)
        self.is_async = driver.endswith(("aiosqlite", "asyncpg"))
        self._engine_url = sa.make_url(url).set(drivername=driver)
        self.engine = self.other_engine()

    def other_engine(self, first_statement=None, **url):
        create = create_async_engine if self.is_async else sa.create_engine
        # Without a pool, each loop has its own connections.
        engine = create(self._engine_url.set(**url), poolclass=sa.NullPool)
        if first_statement:
            sa.event.listen(getattr(engine, "sync_engine", engine), "begin", lambda it: it.exec_driver_sql(first_statement))
        return engine

    def wait(self, returned):
        return asyncio.run(returned) if inspect.isawaitable(returned) else returned

    def query(self, statement):
        with self.plain.begin() as connection:
            result = connection.exec_driver_sql(statement)
            return list(result.scalars()) if result.returns_rows else None

    def transaction(self, function, source=None, **options):
        """Declares a transactional step of the engine's kind from a plain function."""

        async def bridged(handle, *arguments):
            return await handle.run_sync(function, *arguments)

        declare = sql.transaction(source or self.engine, name=function.__name__, **options)
        return declare(bridged if self.is_async else function)


@pytest.fixture(scope="session")
def postgres():
    with Postgres() as server:
        yield server.create_database()


@pytest.fixture(
    params=["sqlite", "sqlite+aiosqlite", *(pytest.param(driver, marks=pytest.mark.slow) for driver in SERVER_DRIVERS)]
)
def db(request, tmp_path):
    url = f"sqlite:///{tmp_path}/db" if "sqlite" in request.param else request.getfixturevalue("postgres")
    database = Database(url, request.param)
    for table in ("entries", *sql.metadata.tables):
        database.query(f"DROP TABLE IF EXISTS {table}")
    database.query("CREATE TABLE entries (amount INTEGER, CONSTRAINT not_zero CHECK (amount <> 0))")
    database.wait(sql.create_tables(database.engine))
    yield database
    database.plain.dispose()
