"""The table of the load `embedded` for SQLAlchemy's ORM. It matches the class in `orders.py`."""

import datetime

from sqlalchemy import Index
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    """Collects the tables."""


class Order(Base):
    """An order of a shop."""

    __tablename__ = "orders"
    __table_args__ = Index("by_customer", "customer", "created"), Index("by_status", "status")

    id: Mapped[int] = mapped_column(primary_key=True)
    customer: Mapped[str]
    cents: Mapped[int]
    created: Mapped[datetime.datetime]
    status: Mapped[str] = mapped_column(default="open")

    def add(self, cents: int) -> None:
        """Raise the price."""
        self.cents += cents
