"""All mutants of the models, and those that have a recorded trace."""

from tests.model import leaving, moves, points, replacing, tiering_mutants, transactions
from tests.model.mutant import Mutant
from tests.model.mutants import MUTANTS
from tests.model.rollback import catalog as rollback
from tests.model.tails import catalog as tails

ALL: tuple[Mutant, ...] = (
    *MUTANTS,
    *tiering_mutants.MUTANTS,
    *replacing.MUTANTS,
    *points.MUTANTS,
    *tails.MUTANTS,
    *leaving.MUTANTS,
    *moves.MUTANTS,
    *transactions.MUTANTS,
    *rollback.MUTANTS,
)
FOUND = [mutant for mutant in ALL if not mutant.needless]


def name_of(mutant: Mutant) -> str:
    return mutant.name
